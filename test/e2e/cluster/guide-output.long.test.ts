// Runs the second tutorial on three servers made of namespaces, and then the `console` blocks of the other
// pages of the operator's guide on that cluster. Each page must show the output that its commands print.
// The pages build on one another, so the tests depend on their order.
//
// The tutorial's package and download are not run. Its guest is a boot sector that keeps writing.
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { packageRoot } from '../../../src/common/version.ts'
import { GuideServers } from '../../helpers/cluster/guide-servers.ts'
import { unpackedProgram, unpackedTree } from '../../helpers/debian.ts'
import { codeBlocks } from '../../helpers/guide.ts'
import { installMinio } from '../../helpers/object-stores/minio.ts'
import { buildCountingGuest, countedSectors } from '../../helpers/platforms/counting-guest.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { type Shell, Transcript } from '../../helpers/transcripts.ts'
import { until } from '../../helpers/until.ts'

requireRoot('starting servers in namespaces')
const test = suite('the output in the guide')
const s3Endpoint = 'http://10.0.0.4:9000'
let servers = new GuideServers()
/** The tests first-steps, services-year, shares/failover and vm/platforms/shared-lvm run these pages. */
const runElsewhere = [
  'docs/operating/tutorial.md',
  'docs/operating/services.md',
  'docs/operating/shares.md',
  'docs/operating/shared-lvm.md',
]
const opened = new Map<string, Transcript>()

/**
 * Opens a page, or continues one that is open. Its commands run on `home` unless their prompt names a
 * server, and must succeed.
 */
function open(page: string, mayFail?: RegExp, home = 'p1'): Transcript {
  const shell: Shell = (server, command) =>
    servers.run(server || home, mayFail?.test(command) ? `${command} || true` : command)
  if (!opened.has(page)) opened.set(page, new Transcript(page, shell))
  return opened.get(page)!
}

const onP1 = (script: string) => servers.run('p1', script)

/** Waits until the status on `server` has all of these health codes. */
function untilReported(server: string, ...codes: string[]): Promise<void> {
  return until(codes.join(), async () => {
    const status = await servers.run(server, 'sleep 3; shoal status --json')
    return codes.every(code => status.includes(`"${code}"`))
  })
}

/** Writes `size` of compressible data to a volume that p1 exports. */
function fill(volume: string, offset: string, size: string): Promise<string> {
  return onP1(`qemu-io -f raw -c 'write -P 7 ${offset} ${size}' '${servers.nbdUri('p1', volume)}'`)
}

/** Replaces all servers by new ones, and makes a cluster of those that are named. */
async function newCluster(...names: string[]): Promise<void> {
  await servers.remove()
  servers = new GuideServers()
  await servers.powerOn(...names)
  await onP1('shoal cluster init --name prod --disk /dev/nvme1n1')
  for (const name of names.slice(1)) await joinCluster(name, '--disk /dev/nvme1n1')
}

function joinCluster(server: string, flags: string): Promise<string> {
  return servers.run(server, `ssh p1 shoal cluster token | shoal cluster join ${flags}`)
}

/** Starts a program that ends with its server. */
function startOn(server: string, command: string): Promise<string> {
  return servers.run(server, `setsid ${command} </dev/null >>${server}/programs.log 2>&1 &`)
}

/** Repeats a script on p1 until it succeeds. */
function untilSucceeds(script: string): Promise<void> {
  return until(script, () => onP1(`sleep 1; ${script}`).then(() => true))
}

/** Starts an S3 server on c1 with the bucket `backups`, which has object lock, and creates a key. */
async function startObjectStore(): Promise<void> {
  await servers.powerOnWithoutDaemon('c1')
  await startOn('c1', `env HOME=/srv MINIO_UPDATE=off ${installMinio()} server /srv/s3`)
  const signature = '--aws-sigv4 aws:amz:us-east-1:s3 -u minioadmin:minioadmin'
  const headers =
    "-H 'x-amz-bucket-object-lock-enabled: true' -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD'"
  await untilSucceeds(
    `curl -fsS --noproxy '*' -X PUT ${signature} ${headers} ${s3Endpoint}/backups`,
  )
  await onP1(`${unpackedProgram('age', 'usr/bin/age-keygen')} -o backup.key`)
}

function addTarget(server: string, name: string, flags = ''): Promise<string> {
  const access = `--endpoint ${s3Endpoint} --key-file backup.key`
  return servers.run(
    server,
    `export AWS_ACCESS_KEY_ID=minioadmin AWS_SECRET_ACCESS_KEY=minioadmin
    shoal backup target add ${name} s3://backups/${name} ${access} ${flags}`,
  )
}

test.after(() => servers.remove())

test('a virtual machine survives the loss of a server, and restarts after that of its own', async () => {
  const page = 'docs/operating/first-cluster.md'
  const [qemu] = codeBlocks(page, 'Start the machine')
  const startGuest = (server: string) =>
    servers.run(server, `${qemu!.trim()} </dev/null >/dev/null 2>&1 & echo $!`)
  const written = (server: string, isStopped = false) =>
    countedSectors(servers.nbdUri(server, 'vm0'), servers.dir, isStopped)
  const keepsWriting = async (server: string) => {
    const first = await written(server)
    await until('further writes', async () => (await written(server)) > first + 5)
  }
  await servers.powerOn('p1', 'p2', 'p3')
  const sector = await buildCountingGuest(servers.dir)
  await onP1(`truncate -s 2G ${sector}; qemu-img convert -f raw -O qcow2 ${sector} guest.qcow2`)

  const tutorial = open(page)
  await tutorial.runThrough('export create')
  await startGuest('p1')
  await keepsWriting('p1')
  await tutorial.runThrough('top')

  await servers.powerOff('p3')
  await untilReported('p1', 'peer_down', 'degraded')
  await keepsWriting('p1')
  await tutorial.runThrough('status')
  await servers.powerOn('p3')
  await tutorial.runThrough('status --wait')

  const acknowledged = await written('p1')
  await servers.powerOff('p1')
  await untilReported('p2', 'peer_down')
  await tutorial.runThrough('export create')
  assert.ok((await written('p2', true)) >= acknowledged, 'an acknowledged write was lost')
  // The guest counts from the start again, so erase its earlier sectors.
  await servers.run('p2', `qemu-io -f raw -c 'write -z 512 4M' '${servers.nbdUri('p2', 'vm0')}'`)
  const guest = await startGuest('p2')
  await keepsWriting('p2')
  await servers.run('p2', `kill ${guest}`)
  await servers.powerOn('p1')
  await tutorial.finish()
})

test('the cluster and its volumes', async () => {
  await open('docs/operating/install.md').finish()
  await open('docs/operating/networks.md').finish()
  await open('docs/operating/upgrading.md').finish()
  const volumes = open('docs/operating/volumes.md')
  await volumes.runThrough('export list')
  await fill('db0', '0', '96M')
  await volumes.runUntil('The recycle bin')
  await onP1('shoal export delete db0 --peer p2; shoal export create db0')
  await open('docs/operating/snapshots.md').runUntil('Schedules')
  await volumes.finish()
  const streams = open('docs/operating/streams.md')
  await streams.runThrough('db0-mon.diff')
  await fill('db0', '90M', '12M')
  await streams.finish()
  await onP1('for v in db0-restored test0; do shoal volume delete $v --purge --confirm $v; done')
})

test('the settings of volumes', async () => {
  await onP1('shoal volume create logs --size 50GiB --compress; shoal export create logs')
  await onP1(`seq -f 'request %.0f was served' 1000000 >logs; truncate -s 16M logs
    nbdcopy logs '${servers.nbdUri('p1', 'logs')}'`)
  await open('docs/operating/volume-options.md').finish()
  await onP1('shoal cache remove; shoal volume set db0 --no-cache')
})

test('the symptoms of a working cluster, and of one that has lost its peers', async () => {
  const symptoms = open('docs/operating/troubleshooting.md', /export create/)
  await servers.powerOff('p3')
  await untilReported('p1', 'peer_down', 'degraded')
  await open('docs/operating/failures.md').finish()
  await open('docs/operating/monitoring.md').runUntil('Alerts')
  await servers.powerOff('p2')
  await untilReported('p1', 'no_leader', 'io_waits')
  await symptoms.runThrough('status')
  const disasters = open('docs/operating/disaster-recovery.md', /rescue extract/)
  await disasters.runUntil('Rescue volumes from the disks')
  await servers.powerOn('p2', 'p3')
  await onP1('shoal status --wait; shoal volume set db0 --iops-max 200')
  const load = `qemu-img bench -f raw -w -c 100000 -d 16 '${servers.nbdUri('p1', 'db0')}'`
  const writer = await onP1(`${load} >/dev/null 2>&1 & sleep 2; echo $!`)
  await symptoms.runThrough('top')
  await onP1(`kill ${writer}`)
  await symptoms.runThrough('volume list')
  await servers.powerOff('p3')
  await untilReported('p1', 'peer_down')
  await symptoms.finish()
  await servers.powerOn('p3')
  await onP1('shoal status --wait')
})

test('imports, space and maintenance', async () => {
  await open('docs/operating/moving-in.md').finish()
  await onP1('shoal volume delete template --purge --confirm template')
  await open('docs/operating/capacity.md').finish()
  await open('docs/operating/maintenance.md').finish()
  await open('docs/operating/policies.md').finish()
  await onP1('shoal volume delete archive --purge --confirm archive')
})

test('exports', async () => {
  await onP1('for v in lun0 img vm1; do shoal volume create $v --size 20GiB; done')
  await open('docs/operating/iscsi-nvme.md').runUntil('NVMe over TCP and RDMA')
  await open('docs/operating/nbd-vhost-user.md').finish()
  await open('docs/operating/shared-volumes.md').finish()
})

test('access', async () => {
  await servers.powerOn('c1')
  await open('docs/operating/access.md').finish()
  await open('docs/operating/encryption.md').finish()
  await open('docs/operating/projects.md').finish()
})

test('a new cluster of two servers', async () => {
  await newCluster('p1', 'p2')
  await onP1('mkdir /mnt/nas/shoal')
  await until('the second replica', async () => {
    const { copies, state } = JSON.parse(await onP1('sleep 2; shoal policy show default --json'))
    return copies === 2 && state === 'ok'
  })
  await open('docs/operating/two-servers.md').runUntil('Two sites')

  const [file] = codeBlocks('docs/operating/automation.md', 'Describe the cluster in a file')
  writeFileSync(join(servers.dir, 'cluster.toml'), file!)
  await open('docs/operating/automation.md').finish()

  await onP1('shoal volume create db0 --size 1GiB; shoal export create db0')
  await fill('db0', '0', '96M')
  await servers.powerOff('p2')
  await servers.powerOff('p1')
  await servers.powerOnWithoutDaemon('p1')
  await open('docs/operating/disaster-recovery.md').finish()
})

test('backups, and the rebuild of a cluster from them', async () => {
  await newCluster('p1', 'p2', 'p3')
  await untilSucceeds('shoal policy show default --json | grep -Eq \'"copies": ?3\'')
  await onP1('shoal status --wait')
  await startObjectStore()
  await addTarget('p1', 'offsite')
  await onP1(`shoal volume create db0 --size 100GiB --label tier=gold; shoal export create db0
    shoal volume create db0-log --size 10GiB --label tier=gold`)
  await fill('db0', '0', '96M')
  await open('docs/operating/backups.md').runUntil('Immutable backups')
  await open('docs/operating/snapshots.md').finish()
  await onP1('shoal backup create db0-log --to offsite --wait')

  await servers.powerOn('b1')
  await servers.run('b1', 'shoal cluster init --name standby --disk /dev/nvme1n1')
  await addTarget('b1', 'offsite')
  await untilSucceeds(
    'ssh b1 shoal backup restore offsite --cluster --take-over --dry-run | grep nightly',
  )
  await open('docs/operating/restoring.md', undefined, 'b1').finish()

  await addTarget('p1', 'vault', '--immutable-for 14d')
  const immutable = open('docs/operating/backups.md')
  await immutable.runThrough('schedule add')
  await untilSucceeds('shoal backup list vault | grep full')
  await immutable.finish()
})

test('a mirror', async () => {
  await servers.run(
    'b1',
    `shoal token create site-a --role mirror --prefix a- --quota 10TiB --ttl 365d >b.token
    shoal cluster ca >b.pem`,
  )
  const access = '--remote-token-file b.token --remote-ca-file b.pem'
  await onP1(`shoal remote add site-b --url https://10.0.0.7:8440 ${access}`)
  await open('docs/operating/mirrors.md').finish()
})

test('alerts, NVMe hosts and containers', async () => {
  const webhook = "http.createServer((request, reply) => reply.end()).listen(8065, '10.0.0.3')"
  await startOn('p3', `${process.execPath} -e "${webhook}"`)
  await untilSucceeds("curl -fsS --noproxy '*' http://10.0.0.3:8065")
  await onP1('echo http://10.0.0.3:8065/hooks/SECRET >webhook.txt')
  await open('docs/operating/monitoring.md').finish()
  await open('docs/operating/iscsi-nvme.md').finish()

  // The overlay also keeps Docker's own files out of this machine's /etc.
  const tree = unpackedTree('docker.io')
  await onP1(`for dir in usr etc; do
    mkdir /srv/$dir /srv/$dir.work
    mount -t overlay none -o lowerdir=${tree}/$dir:/$dir,upperdir=/srv/$dir,workdir=/srv/$dir.work /$dir
  done; ln -s /usr/bin/docker bin/docker`)
  await startOn('p1', 'dockerd --iptables=false --bridge=none --storage-driver=vfs')
  await untilSucceeds('docker volume ls')
  await open('docs/operating/containers.md').finish()
})

test('a new cluster in two sites', async () => {
  await newCluster('p1', 'p2', 'p3', 'p4')
  await servers.powerOn('p5')
  await joinCluster('p5', '--witness')
  const page = 'docs/operating/two-servers.md'
  const zones = readFileSync(join(packageRoot, page), 'utf8').match(/shoal peer set p\d.*/g)!
  await onP1(zones.join('\n'))
  await open(page).finish()
})

test('no page shows output that no test has produced', () => {
  const pages = readdirSync(join(packageRoot, 'docs/operating')).map(one => `docs/operating/${one}`)
  const hasOutput = (page: string) =>
    readFileSync(join(packageRoot, page), 'utf8').includes('```console')
  assert.equal(
    pages.filter(
      page => hasOutput(page) && !runElsewhere.includes(page) && !opened.get(page)?.isFinished,
    ),
    [],
  )
})

test.run()
