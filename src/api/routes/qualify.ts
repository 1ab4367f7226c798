// The API routes with which `shoal qualify` measures each peer and runs its drill. They write only to
// volumes that carry its label.

import { Type } from 'typebox'
import { drillTask } from '../../services/qualify/drill-task.ts'
import {
  CountersSchema,
  DrillProgressSchema,
  LoadSchema,
  MachineSchema,
  ReplicaCheckSchema,
  RequiredWritesSchema,
  SampleSchema,
  TallySchema,
} from '../../services/qualify/schemas.ts'
import { startedTask } from '../../services/tasks/schemas.ts'
import { define } from '../route.ts'
import { Name } from './schemas.ts'

/** The `qualify.*` routes. */
export const qualifyRoutes = {
  'qualify.machine': define(
    {
      endpoint: 'GET /v1/qualify/machine',
      role: 'admin',
      summary: "Describe this peer's machine, its drives and their write caches",
      reply: MachineSchema,
    },
    ({ services }) => services.probes.machine(),
  ),
  'qualify.counters': define(
    {
      endpoint: 'GET /v1/qualify/counters',
      role: 'admin',
      summary:
        "Read the processor times of this peer's data process, and the flushes of its drives",
      reply: CountersSchema,
    },
    ({ services }) => services.probes.counters(),
  ),
  'qualify.measure': define(
    {
      endpoint: 'POST /v1/qualify/load',
      onlyAdds: true,
      summary: 'Write to a scratch volume for some time, or read and verify what was written',
      body: LoadSchema,
      reply: SampleSchema,
    },
    ({ services, body, signal }) => services.probes.measure(body, signal),
  ),
  'qualify.start_drill': define(
    {
      endpoint: 'POST /v1/qualify/drill',
      summary: 'Write to a scratch volume, and read the disks before each start of this peer',
      body: Type.Object({ volumes: Type.Array(Name, { maxItems: 1024 }), own: Name }),
      reply: Type.Object(startedTask),
    },
    async ({ services, body: { volumes, own } }) => {
      await services.drill.start(volumes, own)
      const data = { peer: services.recordedTasks.selfId()!, own }
      const title = `the drill on ${own}`
      const task = await services.recordedTasks.track(`drill-${own}`, {
        kind: drillTask,
        title,
        data,
      })
      return task ? { task } : {}
    },
  ),
  'qualify.drill': define(
    {
      endpoint: 'GET /v1/qualify/drill',
      role: 'admin',
      summary: "Show which of this peer's writes were acknowledged, and by which disks",
      reply: DrillProgressSchema,
    },
    ({ services }) => services.drill.progress(),
  ),
  'qualify.check_replicas': define(
    {
      endpoint: 'POST /v1/qualify/drill/check-replicas',
      worksWithoutQuorum: true,
      summary:
        'Stop writing, and compare what the disks held after the fault with what they must hold',
      body: Type.Object({ required: RequiredWritesSchema }),
      reply: Type.Array(ReplicaCheckSchema),
    },
    ({ services, body }) => services.drill.checkReplicas(body.required),
  ),
  'qualify.check_volume': define(
    {
      endpoint: 'POST /v1/qualify/drill/check-volume',
      summary: "Stop writing, and compare this peer's scratch volume with the acknowledged writes",
      body: Type.Object({ acknowledged: Type.Integer({ minimum: 0 }) }),
      reply: TallySchema,
    },
    ({ services, body }) => services.drill.checkVolume(body.acknowledged),
  ),
  'qualify.end_drill': define(
    {
      endpoint: 'DELETE /v1/qualify/drill',
      worksWithoutQuorum: true,
      summary: 'End the drill on this peer, if it has one',
    },
    ({ services }) => services.drill.end().then(() => null),
  ),
}
