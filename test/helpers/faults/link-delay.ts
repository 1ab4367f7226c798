// Delays the link of one peer of a `NetCluster`. Not every kernel has netem, so the packets pass through
// VDE's wirefilter, between two tap devices. It needs root.
import { execFileSync, spawn } from 'node:child_process'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { NetCluster } from '../cluster/net-cluster.ts'
import { unpackedCommand } from '../debian.ts'
import { until } from '../until.ts'

/** Adds `oneWayMs` to both directions of a peer's first link. Returns a function that cuts the link. */
export async function delayLink(net: NetCluster, name: string, oneWayMs: number) {
  const vdeSwitch = unpackedCommand('vde-switch', 'usr/bin/vde_switch')
  const wirefilter = unpackedCommand('vde-wirefilter', 'usr/bin/wirefilter')
  const [near, far, port] = [net.addTap(), net.addTap(), net.switchPort(name)]
  const [bridge, socket] = [`${port}d`, join(net.dir, `${name}.vde`)]
  ip('link', 'add', bridge, 'up', 'type', 'bridge')
  ip('link', 'set', near, 'master', bridge)
  // Both programs exit when their standard input is closed.
  const start = (args: string[]) => spawn('env', args, { stdio: ['pipe', 'ignore', 'inherit'] })
  const programs = [start([...vdeSwitch, '--hub', '--tap', near, '--sock', socket])]
  await until('the switch listens', () => existsSync(join(socket, 'ctl')))
  programs.push(start([...wirefilter, '-v', `${socket}:tap://${far}`, '-d', `${oneWayMs}`]))
  const isUp = (tap: string) => ip('link', 'show', tap).includes('LOWER_UP')
  await until('both taps are open', () => isUp(near) && isUp(far))
  ip('link', 'set', port, 'master', bridge)
  return () => {
    for (const program of programs) program.kill('SIGKILL')
    ip('link', 'del', bridge)
  }
}

function ip(...args: string[]): string {
  return execFileSync('ip', args, { encoding: 'utf8' })
}
