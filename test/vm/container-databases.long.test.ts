// Tests that PostgreSQL in Debian's Docker serves its rows from a restored, an imported and a cloned volume.
// The host creates the database and the volumes, which would take minutes in a guest.
import { execFileSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { suite } from 'uvu'
import { programs } from '../helpers/services/two-servers.ts'
import { makeCluster } from './cluster.ts'
import { unpackEngines } from './engines.ts'
import { preparePackages, requireGuest, runInGuest } from './guest.ts'
import { makeProgram } from './program.ts'

requireGuest()
const test = suite('databases in containers')

/** Creates one image with the database in its root, and one with it in `data`, as the plugin lays it out. */
const createImages = `cd "$0"; chmod 755 .; mkdir nas tree; install -d -o postgres -g postgres tree/data
  runuser -u postgres -- ${programs}/initdb --no-sync --no-locale --wal-segsize 1 tree/data
  printf '%s\\n' 'autovacuum = off' 'shared_buffers = 8MB' >>tree/data/postgresql.conf
  echo 'create table orders as select generate_series(1, 1000)' |
    runuser -u postgres -- ${programs}/postgres --single -D tree/data postgres
  mkfs.ext4 -q -b 4096 -d tree in-data 64M
  mkfs.ext4 -q -b 4096 -E "root_owner=$(id -u postgres):$(id -g postgres)" -d tree/data in-root 64M
  debugfs -w -R 'set_inode_field / mode 040700' in-root`

test('PostgreSQL serves its rows from a restored, an imported and a cloned volume', async () => {
  preparePackages('curl', 'postgresql-15')
  const dir = mkdtempSync('/tmp/shoal-databases-')
  execFileSync('sh', ['-ec', createImages, dir], { stdio: 'pipe' })
  const commands = [
    `volume import imported ${dir}/in-root --format raw --snapshot night`,
    `volume import restored ${dir}/in-data --format raw`,
    'volume label restored docker.name=restored docker.fs=ext4',
    `backup target add nas file://${dir}/nas --no-encrypt`,
    'backup create restored --to nas --wait',
    'volume delete restored --purge --confirm restored',
    'backup restore nas/restored restored --wait',
  ]
  const program = makeProgram()
  const cluster = await makeCluster({ peers: 1, disks: 1, volumeSize: '16MiB', commands })
  try {
    const env = {
      SHOAL_VM_PROGRAM: program.dir,
      SHOAL_VM_CLUSTER: cluster.dir,
      SHOAL_VM_ENGINES: unpackEngines(dir, 'docker.io'),
      SHOAL_VM_POSTGRES: programs,
    }
    // Docker's timeouts are fixed, and would expire on a busy host.
    const machine = { memoryMib: 3072, cpus: 1, isPaced: true }
    const options = { ...machine, limitSeconds: 3_600, args: ['databases'], isVerbose: true }
    runInGuest('containers/all', env, options)
  } finally {
    for (const one of [program, cluster]) one.remove()
    rmSync(dir, { recursive: true })
  }
})

test.run()
