// Makes Debian's PostgreSQL the service `db` of two guests, as docs/operating/services.md describes. The host
// creates the database and copies it to the volume, which would take minutes in a guest.
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { allowByHand } from '../../helpers/services/manual-recipe.ts'
import { programs } from '../../helpers/services/two-servers.ts'
import type { Rig } from './rig.ts'

/** The floating address of the service. */
export const databaseAddress = '10.77.0.60'

const createImage = `cd "$0"; chmod 755 .; install -d -o postgres -g postgres tree; echo test >password
  runuser -u postgres -- ${programs}/initdb --no-sync --no-locale --pwfile password \\
    --data-checksums --wal-segsize 1 tree/15/main
  mkfs.ext4 -q -b 4096 -E lazy_itable_init=0 -d tree image 128M`

const tuneForEmulation = `printf '%s\\n' 'ssl = off' 'autovacuum = off' 'shared_buffers = 8MB' \\
  'recovery_init_sync_method = syncfs' >/etc/postgresql/15/main/conf.d/emulation.conf`

/** Creates the service, and returns once it is served. */
export async function createDatabase(rig: Rig): Promise<void> {
  const dir = mkdtempSync(join(tmpdir(), 'shoal-database-'))
  try {
    await tool('sh', '-ec', createImage, dir)
    await rig.shoal(`volume import db ${dir}/image --format raw`)
  } finally {
    rmSync(dir, { recursive: true })
  }
  const [, create] = codeBlocks('docs/operating/services.md', 'Run PostgreSQL')
  // Under emulation, a shell is much faster than `shoal service allow`.
  const prepare = `${allowByHand.replace('10.0.0.0', '10.77.0.0')}\n${tuneForEmulation}\nsync`
  await Promise.all([rig.n1.run(prepare), rig.n2.run(prepare)])
  const [command] = /service create .*/.exec(create!)!
  await rig.shoal(`${command.replace('10.0.0.50', databaseAddress)} --peer n1,n2`)
}
