// Measures the memory and the throughput of the data process under deep queues of large writes on four
// ublk devices, in an emulated guest. Usage, as root: `bin/with-node test/bench/ublk-memory.ts`
import { runWithCluster } from '../vm/cluster.ts'
import { requireGuest } from '../vm/guest.ts'

requireGuest()
const moreVolumes = [2, 3, 4].map(number => `vol${number} --size 32MiB`)
const shape = { peers: 1, disks: 1, volumeSize: '32MiB', moreVolumes }
// With a paced clock, the throughput depends on the instructions, and not on the load of the host.
const options = { limitSeconds: 1_800, memoryMib: 6144, isPaced: true }
console.log(await runWithCluster('ublk-memory', shape, options))
