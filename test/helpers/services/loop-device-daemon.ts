// The entry point of a daemon that has block devices on a kernel without ublk. It turns an attach into
// a real export with nbdfuse and a loop device on top, so replication and fencing are real. Like a real
// device, that survives the control process. If the program has a copy of nbd-relay.ts, it also grows,
// and survives the data process.
import { execFile } from 'node:child_process'
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { promisify } from 'node:util'
import { packageRoot } from '../../../src/common/version.ts'
import { DataClient, type DataPort } from '../../../src/data/client.ts'
import { ClusterPort } from '../../../src/data/cluster-port.ts'
import type { DataMethods, ServedDevice } from '../../../src/data/protocol.ts'
import type { ClusterState } from '../../../src/data/state.ts'
import { deviceBytes } from '../../../src/filesystems/mount-table.ts'
import { Exports } from '../../../src/services/volume/exports.ts'

export * from '../../../src/cli/daemon-main.ts'

type Device = ServedDevice & { export_id: number }

const records = '/run/loop-devices'
/** The kernel removes the loop device with its last user, so a killed machine leaves none. */
const create = `mkdir -p "$0"; cd "$0"; rm -f pid; : >disk
  setsid nbdfuse -C 1 -P pid "$0/disk" "\${2:-$1}" >log 2>&1 &
  until [ -s pid ]; do kill -0 $!; sleep 0.05; done
  nbdinfo --no-content "$1" | grep -q 'block_size_minimum: 4096' && sector=4096 || sector=512
  loop=$(losetup --find --show --direct-io=on --sector-size $sector --sizelimit $(nbdinfo --size "$1") disk)
  exec 3<$loop
  setsid sleep infinity >log 2>&1 & echo $! >holder
  losetup --detach $loop; echo $loop`
const relay = `${packageRoot}/nbd-relay.mts`
const startRelay = `mkdir -p "$0"; cd "$0"; rm -f relay
  setsid "$1" "$2" relay "$3" "$4" >relay.log 2>&1 &
  until [ -S relay ]; do kill -0 $!; sleep 0.05; done`
/** Sets lo_sizelimit with LOOP_SET_STATUS64, which losetup does only for a new device. */
const grow = `perl -e 'open(D, $ARGV[0]); $s = "\\0" x 232; ioctl(D, 0x4C05, $s) or die $!;
  substr($s, 32, 8) = pack("Q", $ARGV[1]); ioctl(D, 0x4C04, $s) or die $!' "$0" "$1"`
let lastState: ClusterState | undefined
const remove = 'cd "$0"; kill -KILL $(cat holder pid) || true; umount --lazy -c "$0/disk"'
const shell = (script: string, ...args: string[]) =>
  promisify(execFile)('sh', ['-ec', script, ...args]).catch(({ stderr }) => {
    // The status cuts a message off, and the script would fill it.
    const log = `${args[0]}/log`
    throw new Error(stderr + (existsSync(log) ? readFileSync(log, 'utf8') : ''))
  })
const read = (name: string): Device => JSON.parse(readFileSync(`${records}/${name}`, 'utf8'))
const hasDevice = (name: string) => existsSync(`${records}/${name}`)

async function attach(data: DataPort, params: DataMethods['volume.attach']['params']) {
  const { volume, takeover, options } = params
  if (!hasDevice(volume)) {
    const request = { volume, kind: 'nbd', socket: null, takeover, options: options! } as const
    const { export_id, socket } = await data.request('export.create', request)
    let served: ServedDevice | undefined
    while (!served?.exported)
      served = (await data.request('device.list', {})).find(
        one => one.volume === volume && one.exported,
      )
    const [dir, name] = [`/run/fuse/${volume}`, `${volume}~${served.volume_id}`]
    const uris = [`nbd+unix:///${name}?socket=${socket}`]
    if (existsSync(relay)) {
      await shell(startRelay, dir, process.execPath, relay, socket!, name)
      uris.push(`nbd+unix:///?socket=${dir}/relay`)
    }
    const path = (await shell(create, dir, ...uris)).stdout.trim()
    writeFileSync(`${records}/${volume}`, JSON.stringify({ ...served, path, export_id }))
  }
  const { path, generation } = read(volume)
  return { device: path, kind: 'ublk', generation }
}

async function detach(data: DataPort, volume: string) {
  const { export_id } = read(volume)
  rmSync(`${records}/${volume}`)
  await shell(remove, `/run/fuse/${volume}`).catch(() => null)
  return data.request('export.delete', { export_id, force: true }).catch(() => ({}))
}

async function list(data: DataPort): Promise<ServedDevice[]> {
  const devices = readdirSync(records).map(read)
  for (const { volume_id, path } of existsSync(relay) ? devices : []) {
    const size = lastState?.volumes.find(one => one.id === volume_id)?.size_bytes ?? 0
    if (size > ((await deviceBytes(path!)) ?? Infinity)) await shell(grow, path!, `${size}`)
  }
  const served = await data.request('device.list', {})
  const isActive = ({ volume, generation }: Device) =>
    served.some(
      one => one.volume === volume && one.generation === generation && one.state !== 'fenced',
    )
  return [
    ...served.filter(one => !hasDevice(one.volume)),
    ...devices.map(
      (one): Device => ({ ...one, kind: 'ublk', state: isActive(one) ? 'active' : 'fenced' }),
    ),
  ]
}

mkdirSync(records, { recursive: true })
const { request } = DataClient.prototype
DataClient.prototype.request = function (this: DataClient, method: never, params: never) {
  const data = { request: request.bind(this) } as DataPort
  const { volume } = params as { volume: string }
  if (method === 'volume.attach') return attach(data, params)
  if (method === 'volume.detach' && hasDevice(volume)) return detach(data, volume)
  return method === 'device.list' ? list(data) : data.request(method, params)
} as DataPort['request']

const readState = ClusterPort.prototype.state
ClusterPort.prototype.state = async function (this: ClusterPort, ...args) {
  lastState = await readState.apply(this, args)
  return lastState
}

// A real device has no export, and a volume with one is not mounted.
const listExports = Exports.prototype.list
Exports.prototype.list = async function (this: Exports) {
  return (await listExports.call(this)).filter(one => !hasDevice(one.volume))
}
