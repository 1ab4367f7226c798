// Takes a Compose application with a database that is not root through a year, on two Debian 13 servers
// with their own Docker, Podman, LXC and systemd. The devices are loop devices on real exports. The
// cases continue from each other.
import { cpSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import type { Reply } from '../../../src/api/contract.ts'
import { packageRoot } from '../../../src/common/version.ts'
import { before } from '../../helpers/before.ts'
import { requireRoot } from '../../helpers/require-root.ts'
import { DebianServer, installServerTree } from '../../helpers/services/debian-server.ts'
import { isolate, TwoServers } from '../../helpers/services/two-servers.ts'
import { makeProgram } from '../../vm/program.ts'

requireRoot('booting containers')
await isolate(() => {
  installServerTree('trixie')
  const program = makeProgram(packageRoot, 'test/helpers/services/loop-device-daemon.ts')
  process.on('exit', program.remove)
  cpSync(
    join(packageRoot, 'test/helpers/services/nbd-relay.ts'),
    join(program.dir, 'nbd-relay.mts'),
  )
  process.env.SHOAL_TEST_PROGRAM = program.dir
})

const test = suite('a year of containers')
const pair = new TwoServers((number, dir) => new DebianServer(number, dir, 'trixie'), 1_000)
const [n1, n2] = pair.servers
const mib = 2 ** 20
const compose = 'docker compose -f /etc/shop/compose.yaml'

/** Like the official image, this one initializes an empty volume. Its programs are those of the host. */
const prepareEngines = `systemctl -q disable --now postgresql postgresql@17-main
  mkdir -p /image/{etc,usr,dev,proc,sys,data} /etc/shop /var/lib/lxc/web; cd /image; mkdir -m 1777 tmp
  for name in bin lib lib64; do ln -s usr/$name $name; done
  echo 'db:x:999:999::/:/bin/sh' >etc/passwd
  printf '%s\\n' 'export PATH=/usr/lib/postgresql/17/bin:/bin PGDATA=/db/pg' \\
    '[ -s $PGDATA/PG_VERSION ] || initdb --no-locale --wal-segsize 1' \\
    'exec postgres -k /tmp -c shared_buffers=16MB -c dynamic_shared_memory_type=sysv' >postgres
  printf '%s\\n' 'trap "echo stop >>/data/log; sync /data/log; exit" TERM' \\
    'echo start >>/data/log; sync /data /data/log; sleep 1d & wait' >logger
  echo '{"iptables":false,"ip-forward":false,"bridge":"none","storage-driver":"vfs","live-restore":true}' \\
    >/etc/docker/daemon.json
  systemctl -q enable --now containerd docker; tar -c . | docker import - base
  printf '%s\\n' [storage] 'driver = "vfs"' 'runroot = "/run/containers/storage"' \\
    'graphroot = "/var/lib/containers/storage"' >/etc/containers/storage.conf
  printf '%s\\n' [containers] 'default_ulimits = []' 'pids_limit = 0' [engine] 'volume_plugin_timeout = 120' \\
    [engine.volume_plugins] 'shoal = "/run/docker/plugins/shoal.sock"' >/etc/containers/containers.conf
  cat >/etc/shop/compose.yaml <<END
services:
  db:
    image: base
    command: /bin/sh /postgres
    user: "999:999"
    stop_signal: SIGINT
    network_mode: host
    restart: always
    volumes: ["/usr:/usr:ro", "pgdata:/db"]
volumes:
  pgdata:
    name: pgdata
    driver: shoal
    driver_opts: { size: 1200MiB, fs: xfs, uid: 999, gid: 999, grow-to: 4GiB }
END`

const addQuadletAndLxc = `tar -C /image -c . | podman import -q - base; cd /etc/containers/systemd
  printf '%s\\n' [Volume] VolumeName=notes Driver=shoal \\
    'PodmanArgs=-o size=1200MiB -o fs=xfs -o grow-to=2GiB' >notes.volume
  printf '%s\\n' [Container] Image=localhost/base 'Exec=/bin/sh /logger' Network=host Volume=/usr:/usr:ro \\
    Volume=notes.volume:/data [Install] WantedBy=multi-user.target >notes.container
  systemctl daemon-reload; systemctl start notes
  shoal volume create web --size 1200MiB --grow-to 2GiB
  printf '%s\\n' 'lxc.rootfs.path = dir:/image' 'lxc.init.cmd = /bin/sh /logger' 'lxc.net.0.type = empty' \\
    'lxc.signal.halt = SIGTERM' 'lxc.apparmor.profile = unconfined' 'lxc.start.auto = 1' \\
    'lxc.hook.pre-start = shoal lxc-hook --mkfs xfs web /srv/web' 'lxc.hook.post-stop = shoal lxc-hook web /srv/web' \\
    'lxc.mount.entry = /usr usr none bind,ro 0 0' 'lxc.mount.entry = /srv/web data none bind 0 0' >/var/lib/lxc/web/config
  systemd-run --scope -q lxc-start web`

const sql = async (server: DebianServer, query: string) =>
  (await server.run(`psql -XqAt -h 127.0.0.1 -U db -c "${query}" postgres`)).trim()
const dirOf = (volume: string) =>
  volume === 'web' ? '/srv/web' : `/run/shoal/docker/${volume}-*/data`
const get = (server: DebianServer, path: string) =>
  server.run(`curl -fsS --unix-socket /var/lib/shoal/run/shoal.sock http://shoal/${path}; echo`)
const show = async (volume: string, server = n1): Promise<Reply<'volume.show'>> =>
  JSON.parse(await get(server, `v1/volumes/${volume}`))

let rows = 0

async function addRows(server: DebianServer, count: number): Promise<void> {
  await sql(server, `insert into orders select repeat('x', 1000) from generate_series(1, ${count})`)
  rows += count
}

/** Waits for the database, and checks that it has every row and accepts another. */
async function verify(server: DebianServer): Promise<void> {
  await pair.until('the database', () => sql(server, 'select 1'))
  assert.is(await sql(server, 'select count(*) from orders'), `${rows}`)
  await addRows(server, 1)
}

/** Fills a volume to just above the GiB that it keeps free, and lets `write` use more. */
async function expectGrowth(volume: string, write: () => Promise<unknown>): Promise<void> {
  const dir = dirOf(volume)
  const df = async (field: string) =>
    Number(await n1.run(`df -B1 --output=${field} ${dir} | tail -n 1`))
  const size = await df('size')
  await n1.run(`cd ${dir}; fallocate -l ${(await df('avail')) - 1028 * mib} ballast`)
  assert.is((await show(volume)).size, 1200 * mib)
  await write()
  await pair.until(`the growth of ${volume}`, async () => (await df('size')) > size + 256 * mib)
  await n1.run(`cd ${dir}; fallocate -l ${size} ballast; rm ballast`)
}

const untilFinding = (server: DebianServer, code: string) =>
  pair.until(code, async () => (await pair.status(server)).reasons.some(one => one.code === code))

before(test, async () => {
  for (const server of pair.servers) server.settings = '[device]\ntrim_interval = "20s"\n'
  mkdirSync(join(pair.dir, 'nas/quorum'))
  await pair.up({ tieBreaker: 'file:///nas/quorum' })
  for (const server of pair.servers) await server.run(prepareEngines)
})

test.after(async () => {
  for (const server of pair.servers)
    console.log(
      await server
        .run('journalctl -q -p warning -n 30; journalctl -q -u "shoal*" -n 30')
        .catch(String),
    )
  await pair.down()
})

test('a database that is not root initializes its new volume', async () => {
  await n1.run(`${compose} up -d`)
  await pair.until('the database', () => sql(n1, 'create table orders (text text)'))
  await addRows(n1, 100)
  await verify(n1)
})

test('the volume grows under the database, and every server shows its fill', async () => {
  await expectGrowth('pgdata', () => addRows(n1, 8_000))
  await verify(n1)
  await pair.until('the fill on n2', async () => (await show('pgdata', n2)).fill !== undefined)
  assert.match(await n2.run('shoal volume list'), /pgdata .* \d+%/)
  assert.match(await get(n1, 'metrics'), /shoal_file_system_free_bytes{volume="pgdata"} \d+/)
})

test('a dropped table returns its space to the pool', async () => {
  await sql(n1, 'create table copy as select * from orders; checkpoint')
  const used = (await show('pgdata')).used!
  await sql(n1, 'drop table copy')
  await sql(n1, 'checkpoint')
  await pair.until('the trim', async () => (await show('pgdata')).used! < used - 6 * mib)
})

test("the plugin's socket returns after its directory was recreated, and after its unit was stopped", async () => {
  const list =
    'curl -fsS --unix-socket /run/docker/plugins/shoal.sock -d {} http://shoal/VolumeDriver.List'
  const recreate = 'rm -r /run/docker/plugins; mkdir /run/docker/plugins'
  for (const loss of [recreate, 'systemctl stop shoal-docker.socket']) {
    await n2.run(loss)
    await pair.until('the socket', () => n2.run(`${list} | grep pgdata`))
  }
})

test('no engine gets a local volume while Shoal is stopped, and the database outlives a restart', async () => {
  await n2.run('systemctl stop shoal; docker create --name late -v pgdata:/db base /bin/true')
  assert.is(await n2.run('docker volume inspect -f "{{.Driver}}" pgdata'), 'shoal\n')
  await n2.run('! systemctl is-active shoal; docker rm late; systemctl start shoal')
  await pair.until('the return of n2', async () => (await show('pgdata')).state === 'ok')
  const started = await sql(n1, 'select pg_postmaster_start_time()')
  await n1.run('systemctl restart shoal; systemctl restart docker')
  await verify(n1)
  assert.is(await sql(n1, 'select pg_postmaster_start_time()'), started)
})

test('Quadlet and LXC containers grow too', async () => {
  await n1.run(addQuadletAndLxc)
  for (const volume of ['notes', 'web'])
    await expectGrowth(volume, () =>
      n1.run(`cd ${dirOf(volume)}; dd if=/dev/urandom of=file bs=1M count=6 status=none`),
    )
})

test('an encryption that an engine has dropped does not go unnoticed', async () => {
  const run = 'run --rm --network host -v /usr:/usr:ro -v plain:/data base /bin/true'
  await n1.run(`shoal volume create plain --size 32MiB --label docker.name=plain
    docker volume create -d shoal -o encrypt=true plain; podman volume create -d shoal -o encrypt=true plain`)
  assert.match(await n1.run(`! docker ${run} 2>&1`), 'volume plain is not encrypted')
  await n1.run(`podman ${run}`)
  await untilFinding(n1, 'docker_not_encrypted')
})

test('at a reboot, all three stop before their volumes do, and return', async () => {
  await n1.shutDown()
  await n1.boot()
  await verify(n1)
  assert.not.match(await n1.run('docker logs shop-db-1 2>&1'), 'was not properly shut down')
  for (const volume of ['notes', 'web'])
    await pair.until(`the log of ${volume}`, async () =>
      assert.is(await n1.run(`cat ${dirOf(volume)}/log`), 'start\nstop\nstart\n'),
    )
})

test('the application is restored from a backup', async () => {
  await n1.run(`mkdir /nas/backups; shoal backup target add nas file:///nas/backups --no-encrypt
    shoal backup create pgdata --to nas --wait`)
  await sql(n1, 'drop table orders')
  await n1.run(
    `${compose} down --volumes; shoal backup restore nas/pgdata pgdata --wait; ${compose} up -d`,
  )
  await verify(n1)
})

test('after the death of its server, the application starts on the other', async () => {
  await pair.until('both replicas', async () => (await show('pgdata')).state === 'ok')
  await n1.kill()
  await pair.until('the start on n2', () => n2.run(`${compose} up -d`))
  await verify(n2)
})

test.run()
