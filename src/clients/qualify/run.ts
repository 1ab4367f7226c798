// Runs `shoal qualify` on a cluster, and assembles its report. The command is a client: it sends each load
// to the peer that generates it, so it can run on any machine.
import { systemClock } from '../../common/clock.ts'
import { ShoalError, toShoalError } from '../../common/errors.ts'
import { programVersion } from '../../common/version.ts'
import { chooseTargets, type DrillRequest, DrillRun } from './drill.ts'
import { Ladder } from './ladder.ts'
import { concludeLadder } from './limits.ts'
import {
  concludeDrill,
  doctorRemarks,
  drillRemarks,
  driveRemarks,
  unknownDriveRemark,
  verificationRemarks,
} from './remarks.ts'
import { type Remark, type Report, resultOf } from './report.ts'
import {
  claimScratch,
  keepClaim,
  listPeers,
  refuseOtherRun,
  removeScratch,
  type Session,
} from './scratch.ts'

/**
 * The options of `shoal qualify`. If `drill` is set, that failure drill runs instead of the
 * measurements.
 */
export interface QualifyRequest extends Pick<Session, 'api' | 'note' | 'signal'> {
  policy: string
  /** The duration of each load. */
  runtimeMs: number
  drill: DrillRequest | null
}

type Parts = Omit<Report, 'version' | 'shoal' | 'date' | 'result'>

/** Completes a report. Its first error replaces the conclusion. */
export function finishReport(parts: Parts): Report {
  const order: Remark['severity'][] = ['error', 'warn', 'note']
  const remarks = parts.remarks.toSorted(
    (a, b) => order.indexOf(a.severity) - order.indexOf(b.severity),
  )
  const error = remarks.find(one => one.severity === 'error')
  const sentence = (text: string) => `${text[0]!.toUpperCase()}${text.slice(1)}.`
  return {
    version: 1,
    shoal: programVersion(),
    date: new Date(systemClock.nowMs()).toISOString().slice(0, 10),
    result: resultOf(remarks),
    ...parts,
    remarks,
    conclusion: error ? { message: sentence(error.message), next: error.next } : parts.conclusion,
  }
}

/**
 * Tests the cluster, and removes the scratch volumes afterwards, also if `signal` aborts.
 * @throws ShoalError `refused` unless the cluster is healthy, or if the drill is dangerous; `busy`
 *   during another run; and the errors of the loads.
 */
export async function qualifyCluster(request: QualifyRequest): Promise<Report> {
  const { api, note, signal, drill } = request
  await refuseOtherRun(request)
  const policy = await api.call('policy.show', { params: { name: request.policy } })
  const session: Session = { api, peers: await listPeers(request), policy, note, signal }
  await refuseUnsettled(session)
  const targets = drill && (await chooseTargets(session, drill))
  note(session.peers.map(peer => `peer ${peer.id} is ${peer.name}`).join(', '))
  const { peers, drives, remarks } = await survey(session)
  const anonymous = drives.map(({ node: _, ...drive }) => drive)
  const base = { peers, drives: anonymous, redundancy: policy.redundancy }
  await claimScratch(session)
  const ended = new AbortController()
  void keepClaim(session, ended.signal)
  try {
    if (drill && targets) {
      const result = await new DrillRun(session, drill, targets).run()
      remarks.unshift(...drillRemarks(result), ...driveRemarks(anonymous, []))
      const conclusion = concludeDrill(result)
      return finishReport({ ...base, remarks, conclusion, ladder: [], drill: result })
    }
    const ladder = new Ladder(session, drives, request.runtimeMs)
    await ladder.climb()
    const { rungs } = ladder
    remarks.unshift(
      ...verificationRemarks(rungs),
      ...driveRemarks(anonymous, rungs),
      ...ladder.remarks,
    )
    const conclusion = concludeLadder(rungs)
    return finishReport({ ...base, remarks, conclusion, ladder: rungs, drill: null })
  } finally {
    note('removing the scratch volumes')
    // A failure here must hide neither the report nor an earlier error.
    await removeScratch(session).catch(thrown => {
      const { message, why, next } = toShoalError(thrown)
      note(`warning: ${message}: ${why}; ${next}`)
    })
    ended.abort()
  }
}

/** A cluster in service may never be without a task of these kinds. A drill replaces an earlier one. */
const recurringKinds = ['scrub', 'backup', 'verify', 'mirror', 'drill']

/**
 * Refuses to measure a cluster that is degraded or moves data. A repair would distort the results,
 * and the loads would slow the repair down.
 */
async function refuseUnsettled({ api, policy }: Session): Promise<void> {
  const { peers, tasks } = await api.call('status.show')
  const isGrowing = policy.follows_disks && policy.pg_count < policy.pg_count_wanted
  const reasons = [
    ...peers.filter(one => one.state === 'down').map(one => `${one.name} is down`),
    ...(policy.state === 'ok' ? [] : [`policy ${policy.name} is ${policy.state}`]),
    ...(isGrowing ? ['its placement groups are being split'] : []),
    ...tasks
      .filter(one => !recurringKinds.includes(one.kind))
      .map(one => `a ${one.kind} is running`),
  ]
  if (reasons.length === 0) return
  throw new ShoalError('refused', 'the cluster is not at rest', {
    why: [...new Set(reasons)].join('; '),
    next: 'wait until shoal status is OK and shows no task',
  })
}

/** Describes each peer, and runs its doctor. The messages of those checks have names, so they are omitted. */
async function survey({ api, peers, note }: Session) {
  note('checking the machines and their drives')
  const disks = (await api.call('disk.list')).filter(one => one.state !== 'out')
  const found = await Promise.all(
    peers.map(async ({ id, name, api }) => {
      const [{ boot: _, drives, ...machine }, { checks }] = await Promise.all([
        api.call('qualify.machine'),
        api.call('doctor.show'),
      ])
      const failed = checks.filter(one => one.result === 'warn' || one.result === 'error')
      const subjects = [...new Set(failed.map(one => one.name.replace(/ of .*/, '')))]
      const unknown = disks
        .filter(disk => disk.peer === name && !drives.some(one => one.disk === disk.id))
        .map(disk => unknownDriveRemark(disk.id, id))
      return {
        peer: { id, ...machine, kernel: /^[\d.]*/.exec(machine.kernel)![0] },
        drives: drives.map(drive => ({ ...drive, peer: id })),
        remarks: [...unknown, ...doctorRemarks(id, subjects)],
      }
    }),
  )
  return {
    peers: found.map(one => one.peer),
    drives: found.flatMap(one => one.drives),
    remarks: found.flatMap(one => one.remarks),
  }
}
