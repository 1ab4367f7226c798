// The health of volumes: their labels, their keys, their lost data, their freezes and the access to them.
import type { HealthSource } from '../../cluster/health-source.ts'
import { reservedNameFindings } from '../reserved-names.ts'
import { accessFindings } from './access-findings.ts'
import { freezeFindings } from './freeze-findings.ts'
import { growthFindings } from './growth-findings.ts'
import { keyFindings } from './key-findings.ts'
import { labelFindings } from './label-findings.ts'
import { lostBlockFindings } from './lost-blocks.ts'
import { lostRangeFindings } from './lost-ranges.ts'

/** The health check that reports problems of volumes. */
export const volumeHealth: HealthSource = ({ state, nowMs }) => [
  ...labelFindings(state),
  ...keyFindings(state, nowMs),
  ...lostBlockFindings(state),
  ...lostRangeFindings(state),
  ...accessFindings(state),
  ...freezeFindings(state, nowMs),
  ...growthFindings(state),
  ...reservedNameFindings(state),
]
