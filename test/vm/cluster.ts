// Prepares a cluster for a guest. The cluster is created on the host at native speed and packed
// into an archive. The guest then runs only its data processes, without Node
// (test/vm/scripts/shoal-lib.sh).
import { execFileSync } from 'node:child_process'
import { mkdtempSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { peerPaths } from '../../src/common/paths.ts'
import { type CommandResult, runShoal, shoalPath } from '../helpers/run-shoal.ts'
import { type GuestOptions, peerClient, runInGuest } from './guest.ts'

/** Disks are small because all of them are kept in the guest's memory. */
const diskSize = '256MiB'

/** A stopped cluster, packed for a guest. */
export interface GuestCluster {
  /** Contains peers.tar, an archive of the peer directories p1, p2 and so on. */
  dir: string
  remove(): void
}

/** The size of a guest's cluster. */
export interface GuestShape {
  peers: number
  /** Number of disks per peer. */
  disks: number
  /** Size of the volume `vol`. XFS needs at least 300 MiB. */
  volumeSize?: string
  /** The erasure code of `vol`, as `K+M`. Without one, it has the default policy. */
  ec?: string
  /** Further volumes, each as the arguments of `shoal volume create`, such as `big --size 1GiB`. */
  moreVolumes?: string[]
  /** Further commands, each as the arguments of `shoal`. They run in this order, after the volumes exist. */
  commands?: string[]
}

/** Creates a cluster with the volume `vol`, stops it and packs it. `program` is the CLI to use. */
export async function makeCluster(shape: GuestShape, program = shoalPath): Promise<GuestCluster> {
  const shoal = (args: string[]) => runShoal(args, { program })
  const { peers, disks, volumeSize = '384MiB', ec, moreVolumes = [], commands = [] } = shape
  // A benchmark may set TMPDIR to /dev/shm, which a guest cannot see.
  const dir = mkdtempSync('/tmp/shoal-guest-')
  const demo = ['--dir', dir]
  const sizes = ['--peers', String(peers), '--disks', String(disks), '--disk-size', diskSize]
  succeeded(await shoal(['demo', 'up', ...demo, ...sizes, '--no-volume', '--timeout', '100s']))
  const server = `unix:${join(dir, 'p1/run/shoal.sock')}`
  const create = ['volume', 'create', 'vol', '--size', volumeSize, '--server', server]
  const policy = ['policy', 'create', 'ec', '--ec', `${ec}`, '--groups', '8', '--server', server]
  const results = ec ? [await shoal(policy)] : []
  results.push(await shoal(ec ? [...create, '--policy', 'ec'] : create))
  for (const volume of moreVolumes)
    results.push(await shoal(['volume', 'create', ...volume.split(' '), '--server', server]))
  for (const command of commands)
    results.push(await shoal([...command.split(' '), '--server', server]))
  succeeded(await shoal(['demo', 'down', ...demo, '--keep']))
  results.forEach(succeeded)
  const names = Array.from({ length: peers }, (_, index) => `p${index + 1}`)
  // Turn zeros into holes, which tar skips, because copying is slow in an emulated guest.
  for (const disk of disksBelow(dir, names)) execFileSync('fallocate', ['--dig-holes', disk])
  const pack = ['-C', dir, '--sparse', '--exclude=*.sock', '-cf', join(dir, 'peers.tar'), ...names]
  execFileSync('tar', pack)
  return { dir, remove: () => rmSync(dir, { recursive: true, force: true }) }
}

/** Runs a script with a new cluster, and returns its output. Each peer is another emulated process. */
export async function runWithCluster(
  script: string,
  shape: GuestShape,
  options: GuestOptions = {},
  env: Record<string, string> = {},
): Promise<string> {
  const SHOAL_VM_PEER = peerClient()
  const cluster = await makeCluster(shape)
  try {
    return runInGuest(script, { ...env, SHOAL_VM_PEER, SHOAL_VM_CLUSTER: cluster.dir }, options)
  } finally {
    cluster.remove()
  }
}

function disksBelow(dir: string, names: string[]): string[] {
  const dirs = names.map(name => peerPaths(join(dir, name)).diskDir)
  return dirs.flatMap(disks => readdirSync(disks).map(disk => join(disks, disk)))
}

function succeeded(result: CommandResult): void {
  if (result.code !== 0) throw new Error(`exit ${result.code}\n${result.stdout}\n${result.stderr}`)
}
