// The API route of `shoal doctor`. The checks are implemented in src/services/doctor.

import { Type } from 'typebox'
import { CheckSchema } from '../../services/doctor/schemas.ts'
import { define } from '../route.ts'

/** The diagnostics route, which also works before this peer has joined a cluster. */
export const doctorRoutes = {
  'doctor.show': define(
    {
      endpoint: 'GET /v1/doctor',
      role: 'operator',
      summary: 'Check the machine, this peer and the cluster; the most severe results come first',
      reply: Type.Object({ checks: Type.Array(CheckSchema) }),
      worksWithoutCluster: true,
    },
    async ({ services }) => ({ checks: await services.doctor() }),
  ),
}
