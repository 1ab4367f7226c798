// Measures the bytes on the link between two sites, for a resync of two replicas and for reads. Each
// argument is the directory of another built checkout to compare with. It needs root.
// Usage: `bin/with-node test/bench/site-link.ts [CHECKOUT...]`
import { join } from 'node:path'
import { packageRoot } from '../../src/common/version.ts'
import { StretchCluster, sites } from '../helpers/cluster/stretch-cluster.ts'
import { measureSiteTraffic } from '../helpers/scenarios/site-traffic.ts'

const mebibytes = 192

for (const checkout of [...process.argv.slice(2), packageRoot]) {
  const peers = Object.values(sites).flat()
  const programs = Object.fromEntries(peers.map(peer => [peer, join(checkout, 'bin/shoal')]))
  const cluster = new StretchCluster({ programs })
  await cluster.up()
  const shape = { copies: 4, min_in_sync: 2, max_per: { zone: 2 }, pg_count: 8 }
  const rest = { name: 'default', failure_domain: 'peer', class: null, dry_run: false } as const
  await cluster.net.peer('p1').api.call('policy.create', { body: { ...shape, ...rest } })
  await cluster.waitHealthy()
  const { resync, read } = await measureSiteTraffic(cluster, mebibytes)
  console.log(`${checkout}: resync ${resync.toFixed(3)}, read ${read.toFixed(3)} times the data`)
  await cluster.down()
}
