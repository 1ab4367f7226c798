// Waits for the check or the trim of a share, for `shoal share check` and `shoal share trim`.
import type { ApiClient } from '../api/client.ts'
import type { Reply } from '../api/contract.ts'
import { sleep } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'

type Share = Reply<'share.show'>

const pollMs = 500

/**
 * Returns the outcome of the task `id`. After a check, it also waits until the share is served again or
 * has failed to start. `note` receives each new reason for the wait.
 * @throws ShoalError `conflict` if the task was cancelled; `io` if it has failed.
 */
export async function followShareTask(
  api: ApiClient,
  { volume: name, id, kind }: Reply<'share.check'>,
  note: (text: string) => void,
): Promise<NonNullable<Share['last_check']>> {
  for (let noted: string | undefined; ; await sleep(pollMs)) {
    // Unlike `share.show`, a list does not contact the serving peer.
    const share = (await api.call('share.list')).find(one => one.volume === name)
    const outcome = [share?.last_check, share?.last_trim].find(one => one?.id === id)
    if (!outcome && share?.task?.id !== id) {
      throw new ShoalError('conflict', `the ${kind} of share ${name} was cancelled`, {
        why: share?.task
          ? `a ${share.task.kind} has replaced it`
          : 'the share was disabled or deleted',
        next: 'shoal share list',
      })
    }
    const isStarting = share!.state === 'down' && share!.peers.some(one => one.state === 'starting')
    if (outcome?.result === 'failed')
      throw new ShoalError('io', `the maintenance of share ${name} failed on ${outcome.peer}`, {
        why: outcome.message,
      })
    if (outcome && !isStarting) return outcome
    const waiting = share!.peers.find(one => one.error !== null && one.state !== 'standby')
    const reason = waiting && `${waiting.name}: ${waiting.error}`
    if (reason && reason !== noted) note(reason)
    noted = reason
  }
}
