// The methods and events of the control socket (docs/internals/formats/control.md). The types are
// generated from native/crates/control; this module re-exports them and adds the client's timeouts.
import type { DataMethods } from './generated/protocol.ts'

export type * from './generated/protocol.ts'

/** The lowest protocol version that the control process speaks. */
export const protocolMin = 6
/** The highest protocol version that the control process speaks. */
export const protocolMax = 6

/** The name of a control method, such as `disk.add`. */
export type MethodName = keyof DataMethods

const defaultTimeoutMs = 30_000
/**
 * The time limit for attaching a volume. It exceeds the 80 s within which the data process replies
 * to `volume.attach` and names the cause of a failure.
 */
const attachTimeoutMs = 100_000
/**
 * The time limit of long requests. It suffices for `volume.bench`, which runs for up to an hour and
 * then drains its requests.
 */
const longTimeoutMs = 65 * 60_000
/** The methods that write a whole disk, wait for a disk, or run for a requested duration. */
const longMethods: ReadonlySet<MethodName> = new Set([
  'cache.add',
  'disk.add',
  'disk.resize',
  'shutdown',
  'cluster.join',
  'cluster.recover',
  'cluster.recover_from_disks',
  'volume.bench',
])

/** Returns how long the client waits for the reply to a method, in milliseconds. */
export function timeoutMs(method: MethodName): number {
  if (method === 'volume.attach') return attachTimeoutMs
  return longMethods.has(method) ? longTimeoutMs : defaultTimeoutMs
}
