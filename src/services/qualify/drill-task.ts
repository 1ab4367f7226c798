// The task of one peer's part in a drill, so that the operator can see and end it. It lasts as long as the
// peer has the drill's file. `shoal qualify` judges the drill, from the reports of all peers.

import { sleep } from '../../common/clock.ts'
import { defineTask, type RunningTask } from '../tasks/task-kind.ts'

const pollMs = 1_000

/** The data of the task's record: the ID of the peer, and the name of its scratch volume. */
interface DrillPart {
  peer: number
  own: string
}

/** The kind of task. */
export const drillTask = defineTask<DrillPart>({
  name: 'drill',
  steps: [
    {
      title: 'writing',
      peer: ({ peer }) => peer,
      run: awaitEnd,
      // On another peer this finds no such drill. That of a peer which is down ends by itself.
      undo: async ({ data, services: { drill } }) =>
        (await drill.writesTo(data.own)) && drill.end(),
    },
  ],
  cancellation: () => 'the peer stops writing, and its part of the drill has no result',
})

async function awaitEnd({ data, services, signal }: RunningTask<DrillPart>): Promise<void> {
  while (!signal.aborted && (await services.drill.writesTo(data.own))) await sleep(pollMs, signal)
}
