// Tests NFS and SMB shares and NVMe exports with the kernel's clients, while their peers are killed,
// paused and stopped (docs/internals/failover.md).
import { suite } from 'uvu'
import { before } from '../../helpers/before.ts'
import { requireGuest } from '../guest.ts'
import { Rig } from './rig.ts'
import { scenarios } from './scenarios.ts'

requireGuest()
const test = suite('floating services')
const rig = new Rig()

before(test, () => rig.up())
test.after(() => rig.down())

for (const [name, scenario] of Object.entries(scenarios)) test(name, () => scenario(rig))

test.run()
