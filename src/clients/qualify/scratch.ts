// The scratch volumes and the scratch policy of `shoal qualify`. They carry a label, so that a later
// command finds and removes them, whatever became of this one.
import type { ApiClient } from '../../api/client.ts'
import type { Reply } from '../../api/contract.ts'
import { poll, sleep } from '../../common/clock.ts'
import { outageCodes, ShoalError, toShoalError } from '../../common/errors.ts'
import { isScratch, scratchLabel, scratchPrefix } from '../../common/labels.ts'
import { retry } from '../../common/retry.ts'

/**
 * The name of the policy for measuring single disks. It has one replica, so that each extent of its
 * volumes tests one disk.
 */
export const scratchPolicy = 'shoal-qualify'
const settleMs = 120_000
/** The scratch volume that only one run can create. That run keeps changing its label. */
const lockName = `${scratchPrefix}lock`
const heartbeatMs = 5_000
/** A run counts as dead after it has missed this many heartbeats. */
const missedHeartbeatsMax = 3

/** A member of the cluster, with a client whose calls it runs. */
export interface Peer {
  id: number
  name: string
  api: ApiClient
}

/** The state that all steps of one run of `shoal qualify` share. */
export interface Session {
  api: ApiClient
  peers: Peer[]
  /** The policy that is tested. */
  policy: Reply<'policy.show'>
  /** Shows progress or an instruction. Unlike the report, it may use names. */
  note: (text: string) => void
  signal: AbortSignal
}

/** The part of a session that exists before its peers are known. */
type Connected = Pick<Session, 'api'>

/** Returns the members, which excludes restricted clients. */
export async function listPeers({ api }: Connected): Promise<Peer[]> {
  const all = (await api.call('peer.list')).filter(one => !one.grants && one.state !== 'out')
  return all.map(({ id, name }) => ({ id, name, api: api.onPeer(name) }))
}

/** Returns the scratch volumes of any run, and all others that have data, also in the recycle bin. */
export async function listVolumes({ api }: Connected) {
  const all = await api.call('volume.list', { query: { usage: false, current: true } })
  const live = all.filter(one => !['deleted', 'deleting', 'retained'].includes(one.state))
  const others = all.filter(one => one.state !== 'deleting' && !isScratch(one))
  return { scratch: live.filter(isScratch), others }
}

/**
 * Checks that no other run of `shoal qualify` has volumes in the cluster.
 * @throws ShoalError `busy` if another run is under way, or was killed.
 */
export async function refuseOtherRun({ api }: Connected): Promise<void> {
  if ((await listVolumes({ api })).scratch.length === 0 && !(await hasScratchPolicy({ api })))
    return
  throw otherRunError()
}

/**
 * Makes this the only run, by creating a scratch volume whose name all runs share. Of two that start
 * together, only the one that succeeds may remove scratch volumes later.
 * @throws ShoalError `busy` if another run was first.
 */
export async function claimScratch({
  api,
  policy,
}: Pick<Session, 'api' | 'policy'>): Promise<void> {
  const volume = { name: lockName, size: 2 ** 20, block_size: 4096 } as const
  const body = { ...volume, policy: policy.name, labels: { [scratchLabel]: 'lock' } }
  await api.call('volume.create', { body }).catch(thrown => {
    throw toShoalError(thrown).code === 'exists' ? otherRunError() : thrown
  })
}

/** Shows that the run which has claimed the scratch volumes is alive, until `signal` aborts. */
export async function keepClaim(
  { api }: Connected,
  signal: AbortSignal,
  intervalMs = heartbeatMs,
): Promise<void> {
  for (let beat = 1; !signal.aborted; beat++) {
    await sleep(intervalMs, signal)
    if (signal.aborted) return
    const body = { labels: { [scratchLabel]: `lock-${beat}` } }
    // A drill stops the cluster on purpose, and nothing can be removed meanwhile.
    await api.call('volume.label', { params: { name: lockName }, body }).catch(() => undefined)
  }
}

/**
 * Checks that the scratch volumes belong to no live run. That takes a few heartbeats if one was killed.
 * @throws ShoalError `busy`.
 */
export async function refuseLiveRun(session: Connected, intervalMs = heartbeatMs): Promise<void> {
  const readBeat = async () =>
    (await listVolumes(session)).scratch.find(one => one.name === lockName)?.labels[scratchLabel]
  const first = await readBeat()
  if (first === undefined) return
  const hasChanged = async () => (await readBeat()) !== first || undefined
  if (!(await poll(missedHeartbeatsMax * intervalMs, intervalMs / 5, hasChanged))) return
  throw new ShoalError('busy', 'the scratch volumes belong to a run that is under way', {
    next: 'wait for that run, or interrupt it; it removes them itself',
  })
}

function otherRunError(): ShoalError {
  return new ShoalError('busy', 'the cluster has the scratch volumes of another run', {
    next: 'wait for that run; if it has ended, remove them: shoal qualify --clean',
  })
}

async function hasScratchPolicy({ api }: Connected): Promise<boolean> {
  return (await api.call('policy.list')).some(one => one.name === scratchPolicy && one.copies === 1)
}

/** Creates a thin volume of `size` bytes, exports it on `peer`, and returns its name. */
export async function createScratch(
  peer: Peer,
  purpose: string,
  policy: string,
  size: number,
): Promise<string> {
  const name = `${scratchPrefix}${purpose}-${peer.id}`
  const body = {
    name,
    size,
    policy,
    block_size: 4096,
    labels: { [scratchLabel]: purpose },
  } as const
  const { id } = await peer.api.call('volume.create', { body })
  await peer.api.call('export.create', { body: { volume: name, kind: 'nbd' }, ifId: id })
  return name
}

/**
 * Ends the drills, and deletes all scratch volumes and the scratch policy. Idempotent.
 * @returns The number of volumes that it has deleted.
 * @throws ShoalError if something remains.
 */
export async function removeScratch({ api }: Connected): Promise<number> {
  try {
    // A peer that is down ends its drill by itself.
    const peers = await listPeers({ api })
    await Promise.allSettled(peers.map(peer => peer.api.call('qualify.end_drill')))
    const { scratch } = await listVolumes({ api })
    for (const volume of scratch)
      await retry(outageCodes, () => removeVolume({ api }, volume), settleMs)
    if (await hasScratchPolicy({ api })) {
      const remove = () => api.call('policy.delete', { params: { name: scratchPolicy } })
      await retry(['busy', 'conflict'], remove, settleMs, 1_000)
    }
    return scratch.length
  } catch (thrown) {
    const { code, message } = toShoalError(thrown)
    throw new ShoalError(code, 'the scratch volumes could not be removed', {
      why: message,
      next: 'when the cluster is available again: shoal qualify --clean',
    })
  }
}

async function removeVolume(
  { api }: Connected,
  volume: Reply<'volume.list'>[number],
): Promise<void> {
  const named = { params: { name: volume.name }, ifId: volume.id }
  for (const { peer } of volume.attachments)
    await api.call('volume.release', { ...named, body: { peer, force: true } })
  await api.call('volume.delete', { ...named, query: { purge: true } })
}
