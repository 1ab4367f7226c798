// The command prefixes that give a test file its own network or its own mounts.
import { spawnSync } from 'node:child_process'

/** Tests that listen on TCP ports can run at the same time only in separate networks. */
export const networkNamespace = [
  'unshare',
  '--net',
  'sh',
  '-c',
  'ip link set lo up && exec "$@"',
  'sh',
]

/** Without this, a namespace that one test creates would hold the mounts of another. */
export const mountNamespace = ['unshare', '--mount']

/** Returns this command prefix, or none if it fails on this machine. */
export function ifPermitted(prefix: string[]): string[] {
  return spawnSync(prefix[0]!, [...prefix.slice(1), 'true']).status === 0 ? prefix : []
}
