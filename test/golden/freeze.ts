// Implements `scripts/freeze`.
import { appendFileSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { frozenClusters } from '../helpers/cluster/frozen-cluster.ts'
import { goldenDir, hashOfGolden, unfrozenFiles } from './golden.ts'
import { recordCluster } from './record-cluster.ts'

const levels = readFileSync(join(goldenDir, '../../native/crates/state/src/level.rs'), 'utf8')
const name = `level-${/const NEWEST: u32 = (\d+)/.exec(levels)![1]}`
if (!frozenClusters().includes(name)) await recordCluster(name)
for (const file of unfrozenFiles()) {
  appendFileSync(join(goldenDir, 'FROZEN'), `${hashOfGolden(file)}  ${file}\n`)
  console.log(`froze ${file}`)
}
