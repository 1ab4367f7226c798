// The Pacemaker fence agent fence_shoal(8). It implements the ClusterLabs fence agent API as a client
// of the REST API: `off` fences a peer's attachments, and `on` attaches the volumes again.
import { parseArgs } from 'node:util'
import { ApiClient } from '../api/client.ts'
import { sleep, systemClock } from '../common/clock.ts'
import { ShoalError } from '../common/errors.ts'
import { resolveServer } from './server-address.ts'

/** The agent's parameters by their name on standard input, with their descriptions. */
export const fenceParameters = {
  action: { short: 'o', text: 'The action to perform. The default is off.' },
  plug: { short: 'n', text: 'The name of the peer to fence. Pacemaker supplies it.' },
  volumes: { short: 'd', text: 'The shared volumes, separated by commas.' },
  server: {
    short: 's',
    text: 'The daemon to connect to. The default is SHOAL_SERVER, or the local one.',
  },
  token_file: { short: 'p', text: 'The file with the token for an https server.' },
  ca_file: { short: 'c', text: 'The CA certificate with which to verify an https server.' },
  delay: {
    short: 'f',
    text: 'Seconds to wait before fencing. Of two nodes that fence each other, the faster one survives.',
  },
  power_timeout: {
    short: 'g',
    text: 'Seconds to wait for a fence to take effect; 0 or none is 50.',
  },
} as const

/** The agent's actions, with their descriptions. */
export const fenceActions = {
  off: 'Fence the peer from each volume, and wait until none of its writes can take effect. It fails on a peer that has been fenced itself.',
  on: 'Attach each volume on this peer, and first detach its device if that is fenced.',
  status: 'Exit with 0 if the peer may still write to one of the volumes, and otherwise with 2.',
  list: 'Print the names of all peers.',
  monitor: 'Check that the daemon responds and that all volumes exist and are shared.',
  'validate-all': 'Check the parameters without contacting the daemon.',
  metadata: 'Print the description of the agent as XML.',
} as const

type Name = keyof typeof fenceParameters
type Values = Partial<Record<Name, string>>

const exitCodes = { ok: 0, failed: 1, off: 2 }
/**
 * The agent's time limit. It is below Pacemaker's own default of 60 s, so that the agent can report
 * the reason.
 */
const defaultTimeoutSeconds = 50

/**
 * Performs one action and returns the exit code. Without arguments, the parameters are the
 * `name=value` lines that `readInput` returns. Errors are printed to standard error.
 */
export async function runFenceAgent(
  argv: string[],
  readInput: () => Promise<string>,
): Promise<number> {
  try {
    const values = argv.length > 0 ? fromArguments(argv) : fromLines(await readInput())
    return await perform(values)
  } catch (thrown) {
    const { message, why } = thrown as ShoalError
    process.stderr.write(`fence_shoal: ${message}${why ? `: ${why}` : ''}\n`)
    return exitCodes.failed
  }
}

/** Returns the long command-line option of a parameter, without its dashes. */
export function optionName(name: string): string {
  return name.replaceAll('_', '-')
}

function fromArguments(args: string[]): Values {
  const all = Object.entries(fenceParameters)
  const options = all.map(([name, { short }]) => [optionName(name), { type: 'string', short }])
  const { values } = parseArgs({ args, options: Object.fromEntries(options) })
  const given = values as Record<string, string | undefined>
  return Object.fromEntries(all.map(([name]) => [name, given[optionName(name)]]))
}

/**
 * Parses the `KEY=VALUE` lines of standard input. Pacemaker also passes its own parameters, and may
 * name the target `port` or `nodename`.
 */
function fromLines(input: string): Values {
  const pairs = [...input.matchAll(/^\s*(\w+)=(.*?)\s*$/gm)].map(match => [match[1], match[2]])
  const values: Record<string, string | undefined> = Object.fromEntries(pairs)
  const plug = values.plug ?? values.port ?? values.nodename
  return plug === undefined ? values : { ...values, plug }
}

async function perform(values: Values): Promise<number> {
  const action = (values.action ?? 'off').toLowerCase()
  if (!Object.hasOwn(fenceActions, action))
    throw new ShoalError('usage', `the action ${action} is not supported; see man fence_shoal`)
  if (action === 'metadata') return print(metadata())
  const volumes = required(values, 'volumes').split(/\s*,\s*/)
  const seconds = Number(values.power_timeout ?? 0) || defaultTimeoutSeconds
  const delaySeconds = delayOf(values)
  if (action === 'validate-all') return exitCodes.ok
  const server = {
    server: values.server ?? process.env.SHOAL_SERVER,
    'token-file': values.token_file,
    'ca-file': values.ca_file ?? process.env.SHOAL_CA_FILE,
  }
  const api = new ApiClient(resolveServer(server, process.env.SHOAL_TOKEN))
  if (action === 'list') return print((await api.call('peer.list')).map(one => one.name).join('\n'))
  if (action === 'monitor') return monitor(api, volumes)
  const peer = required(values, 'plug')
  if (action === 'status') return status(api, volumes, peer)
  if (action === 'on') return unfence(api, volumes, peer)
  await sleep(delaySeconds * 1000)
  // The daemon behind an https address need not be that of this node.
  const isLocal = !server.server?.startsWith('https:')
  const by = isLocal ? (await api.call('cluster.show')).peer : undefined
  const deadlineMs = systemClock.monotonicMs() + seconds * 1000
  await firstThenOthers(volumes, name => {
    const timeout_ms = Math.max(0, Math.round(deadlineMs - systemClock.monotonicMs()))
    const body = { peer, ...(by && { by }), if_attached: true, timeout_ms }
    return api.call('volume.fence', { params: { name }, body })
  })
  return exitCodes.ok
}

/** The first volume by name decides a race, so that two nodes cannot each win some of the volumes. */
async function firstThenOthers(
  volumes: string[],
  fence: (volume: string) => Promise<unknown>,
): Promise<void> {
  const [first, ...others] = volumes.toSorted()
  await fence(first!)
  await Promise.all(others.map(fence))
}

function delayOf({ delay }: Values): number {
  const text = delay?.trim() || '0'
  if (/^\d{1,4}(\.\d+)?$/.test(text)) return Number(text)
  throw new ShoalError('usage', `the delay must be a number of seconds below 10000, not ${text}`)
}

function required(values: Values, name: Name): string {
  const value = values[name]?.trim()
  if (value) return value
  throw new ShoalError('usage', `the parameter ${name} is required; see man fence_shoal`)
}

function print(text: string): number {
  process.stdout.write(`${text}\n`)
  return exitCodes.ok
}

async function findVolumes(api: ApiClient, names: string[]) {
  const all = (await api.call('volume.list')).filter(one => !/deleting|retained/.test(one.state))
  return names.map(name => {
    const found = all.find(one => one.name === name)
    if (!found) throw new ShoalError('not_found', `volume ${name} does not exist`)
    return found
  })
}

async function monitor(api: ApiClient, names: string[]): Promise<number> {
  const exclusive = (await findVolumes(api, names)).find(volume => !volume.shared)
  if (exclusive) throw new ShoalError('conflict', `volume ${exclusive.name} is not shared`)
  return exitCodes.ok
}

async function status(api: ApiClient, names: string[], peer: string): Promise<number> {
  // A misspelled peer must not pass for one that is fenced.
  await api.call('peer.show', { params: { name: peer } })
  const mayWrite = (await findVolumes(api, names)).some(
    ({ attachments, fencing }) => fencing.includes(peer) || attachments.some(a => a.peer === peer),
  )
  print(`Status: ${mayWrite ? 'ON' : 'OFF'}`)
  return mayWrite ? exitCodes.ok : exitCodes.off
}

/**
 * Attaches the volumes on this peer again, and returns the exit status. A fenced device that is
 * still in use is not detached, because its users have stale caches.
 */
async function unfence(api: ApiClient, names: string[], peer: string): Promise<number> {
  const own = (await api.call('cluster.show')).peer
  if (own !== peer)
    throw new ShoalError('usage', `the action on must run on ${peer}, not on ${own}`)
  await monitor(api, names)
  const devices = (await api.call('device.list')).filter(one => one.kind !== 'export')
  for (const volume of names) {
    const device = devices.find(one => one.volume === volume)
    if (device?.state === 'fenced')
      await api.call('device.detach', { params: { volume }, query: { force: false } })
    else if (device) continue
    const body = { volume, via: 'auto', read_only: false, queues: 0, takeover: false } as const
    await api.call('device.attach', { body })
  }
  return exitCodes.ok
}

function metadata(): string {
  const parameters = Object.entries(fenceParameters).flatMap(([name, { short, text }]) => [
    `<parameter name="${name}" unique="0" required="${['plug', 'volumes'].includes(name) ? 1 : 0}">`,
    `  <getopt mixed="-${short}, --${optionName(name)}=[${name}]" />`,
    '  <content type="string" />',
    `  <shortdesc lang="en">${text}</shortdesc>`,
    '</parameter>',
  ])
  // Pacemaker unfences a node, on that node, before it starts any resource there.
  const actions = Object.keys(fenceActions).map(
    name => `<action name="${name}"${name === 'on' ? ' on_target="1" automatic="1"' : ''} />`,
  )
  return [
    '<?xml version="1.0" ?>',
    '<resource-agent name="fence_shoal" shortdesc="Fence agent for shared Shoal volumes">',
    '<longdesc>fence_shoal cuts a node off from shared Shoal volumes.</longdesc>',
    '<vendor-url></vendor-url>',
    ...['<parameters>', ...parameters, '</parameters>', '<actions>', ...actions, '</actions>'],
    '</resource-agent>',
  ].join('\n')
}
