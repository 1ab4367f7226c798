// The actions on disks and peers.

import type { Reply } from '../../../api/contract.ts'
import { defaults } from '../../../common/defaults.ts'
import { parsePositiveDuration } from '../../../common/duration.ts'
import { describeServiceMoves } from '../../../common/service-moves.ts'
import { parseSize } from '../../../common/units.ts'
import { Callout, Message } from '../components/ui.tsx'
import type { Action, Field, Form } from '../data/action.ts'
import type { ConsoleClient } from '../data/client.ts'
import { show } from '../data/text.ts'
import { Plan, previewPlan } from './plan.tsx'

type Disk = Reply<'disk.show'>
type Peer = Reply<'peer.show'>

/** Whether the disk serves nothing, so that its data can only be rebuilt from other replicas. */
export function hasFailed({ state }: Disk): boolean {
  return ['down', 'failed', 'fenced'].includes(state)
}

/** Describes the drive as it is labelled, so that the operator finds it in the machine. */
export function describeDrive({ path, peer, model, serial }: Disk): string {
  const label = [model, serial && `serial number ${serial}`].filter(Boolean).join(', ')
  return `${path} on ${peer}${label && ` (${label})`}`
}

function newDiskFields(peer: string): Field[] {
  const suggest: Field['suggest'] = async client =>
    (await client.call('disk.scan', { peer }))
      .filter(device => device.refusal === null)
      .map(({ path, size, model, serial }) => [path, `${show.size(size)} ${model} ${serial}`])
  return [
    {
      name: 'path',
      label: `Path of the new disk on ${peer}`,
      placeholder: '/dev/nvme1n1',
      suggest,
    },
    {
      name: 'size',
      label: 'Size',
      isOptional: true,
      hint: 'Only for a file that is to be created.',
    },
    { name: 'wipe', label: 'Overwrite the data that is on it', type: 'checkbox' },
  ]
}

function newDisk(form: Form) {
  return { path: form.text('path'), size: form.optional('size', parseSize) }
}

function checkNewDisk(client: ConsoleClient, peer: string, form: Form) {
  const isWiped = form.isSet('wipe')
  const change = { type: 'disk_add_path', ...newDisk(form), class: null, wipe: isWiped } as const
  return previewPlan(client, change, { peer })
}

function addCommand(peer: string, form: Form): string {
  return `shoal disk add ${form.word('path')}${form.flags({ size: 'size', wipe: 'wipe' })} --peer ${peer}`
}

function add(client: ConsoleClient, peer: string, form: Form): Promise<Disk> {
  const body = { ...newDisk(form), class: null, wipe: form.isSet('wipe') }
  return client.call('disk.add', { peer, body })
}

/** Returns the console's action for `shoal disk add`. */
export function addDisk(peer: string): Action {
  return {
    id: 'disk.add',
    label: 'Add disk',
    title: `Add a disk to ${peer}`,
    role: 'admin',
    description: 'The disk is formatted, and its share of the data moves to it in the background.',
    fields: newDiskFields(peer),
    preview: (client, form) => checkNewDisk(client, peer, form),
    confirm: form => (form.isSet('wipe') ? form.word('path') : null),
    command: form => addCommand(peer, form),
    run: async (client, form) => `Added disk ${(await add(client, peer, form)).id}`,
  }
}

/** Returns the console's action for `shoal disk replace`. */
export function replaceDisk(disk: Disk): Action {
  const { id, peer } = disk
  const isFailed = hasFailed(disk)
  let confirm: string | undefined
  const call = (client: ConsoleClient, form: Form, dry_run: boolean) => {
    const body = { ...newDisk(form), wipe: form.isSet('wipe'), confirm, dry_run }
    return client.call('disk.replace', { params: { id }, body })
  }
  return {
    id: 'disk.replace',
    label: 'Replace',
    title: `Replace disk ${id}`,
    submitLabel: 'Replace disk',
    role: 'admin',
    isDestructive: isFailed,
    description: `The ${isFailed ? 'failed' : 'old'} drive is ${describeDrive(disk)}.`,
    fields: newDiskFields(peer),
    preview: async (client, form) => {
      const { effects, confirmation, forecast } = await call(client, form, true)
      confirm = confirmation ?? undefined
      return (
        <>
          <p>This will {effects.join('; ')}.</p>
          <Plan plan={{ ...forecast, risks: [] }} />
        </>
      )
    },
    confirm: () => confirm ?? null,
    command: form =>
      `shoal disk replace ${id} ${form.word('path')}${form.flags({ size: 'size', wipe: 'wipe' })}`,
    run: async (client, form) => {
      await call(client, form, false)
      location.hash = '#/disks'
      return `Disk ${id} is being replaced in the background`
    },
  }
}

/**
 * Returns the console's action for `shoal disk remove`. Only a failed disk is removed while it
 * holds data.
 */
export function removeDisk(disk: Disk): Action {
  const request = { params: { id: disk.id }, query: { force: hasFailed(disk) } }
  return {
    id: 'disk.remove',
    label: 'Remove',
    title: `Remove disk ${disk.id}`,
    submitLabel: 'Remove disk',
    role: 'admin',
    isDestructive: true,
    description: `This permanently removes ${describeDrive(disk)} from the cluster.`,
    preview: async client => {
      await client.call('disk.check_removal', request)
      return previewPlan(client, { type: 'disk_state', disk: disk.id, state: 'out' })
    },
    confirm: () => String(disk.id),
    command: () => `shoal disk remove ${disk.id}${hasFailed(disk) ? ' --force' : ''}`,
    run: async client => {
      await client.call('disk.remove', request)
      location.hash = '#/disks'
      return `Disk ${disk.id} is out, and is removed once it is empty`
    },
  }
}

/** Returns the console's action for `shoal disk scrub`. */
export function checkDisk({ id, peer }: Disk): Action {
  return {
    id: 'disk.scrub',
    label: 'Scrub',
    title: `Scrub disk ${id}`,
    role: 'operator',
    description: 'All data and metadata on the disk are verified in the background.',
    command: () => `shoal disk scrub ${id} --peer ${peer}`,
    run: async client => {
      await client.call('disk.check', { peer, params: { id } })
      return `Scrubbing disk ${id}`
    },
  }
}

/**
 * Returns the console's action for `shoal disk drain` or `shoal peer drain`, or their `undrain` if
 * the drain is running.
 */
export function toggleDrain(drained: Disk | Peer): Action {
  const isStart = drained.state !== 'draining'
  const state = isStart ? 'draining' : 'in'
  const isDisk = 'path' in drained
  const [kind, name] = isDisk ? ['disk', drained.id] : ['peer', drained.name]
  const change = isDisk
    ? ({ type: 'disk_state', disk: drained.id, state } as const)
    : ({ type: 'peer_state', peer: drained.name, state } as const)
  const label = isStart ? 'Drain' : 'Stop draining'
  const verb = isStart ? 'drain' : 'undrain'
  return {
    id: `${isDisk ? 'disk' : 'peer'}.${verb}`,
    label,
    title: `${label} ${kind} ${name}`,
    role: 'operator',
    description: isStart
      ? 'Its data moves to other disks. Each replica keeps serving until its replacement is in sync.'
      : 'It receives its share of the data again.',
    preview: async client => {
      const services = isStart && !isDisk ? await client.call('service.list') : []
      const { effects } = describeServiceMoves(services, String(name))
      return (
        <>
          {await previewPlan(client, change, { emptied: isStart ? drained.groups : 0 })}
          {effects.map(effect => (
            <Callout tone="warn">This will {effect}.</Callout>
          ))}
        </>
      )
    },
    command: () => `shoal ${kind} ${verb} ${name}`,
    run: async client => {
      await client.call('placement.change', { body: { change } })
      return `The ${kind} ${name} is ${state}`
    },
  }
}

/** Returns the console's action for `shoal peer replace`. */
export function replacePeer({ name }: Peer): Action {
  const call = (client: ConsoleClient, form: Form, dry_run: boolean) => {
    const body = { successor: form.text('successor') }
    return client.call('peer.replace', { params: { name }, query: { dry_run }, body })
  }
  const suggest: Field['suggest'] = async client =>
    (await client.call('peer.list'))
      .filter(peer => peer.name !== name && peer.state === 'up' && !peer.is_client)
      .map(peer => [peer.name, `${peer.disks} disks`])
  return {
    id: 'peer.replace',
    label: 'Replace',
    title: `Replace peer ${name}`,
    submitLabel: 'Replace peer',
    role: 'admin',
    isDestructive: true,
    description: 'The new peer must have joined. The data moves once it has a disk.',
    fields: [{ name: 'successor', label: 'New peer', suggest }],
    preview: async (client, form) => {
      const { effects } = await call(client, form, true)
      const successor = form.text('successor')
      return (
        <>
          <p>This will {effects.join('; ')}.</p>
          {await previewPlan(client, { type: 'peer_replace', peer: name, successor })}
        </>
      )
    },
    confirm: () => name,
    command: form => `shoal peer replace ${name} ${form.word('successor')}`,
    run: async (client, form) => `Started ${(await call(client, form, false)).task}`,
  }
}

/** Returns the console's action for `shoal peer maintenance`, after `shoal peer ok-to-stop`. */
export function toggleMaintenance({ name, maintenance_until }: Peer): Action {
  const params = { name }
  const isStart = maintenance_until === null
  const label = isStart ? 'Start maintenance' : 'End maintenance'
  return {
    id: isStart ? 'peer.start_maintenance' : 'peer.end_maintenance',
    label,
    title: `${label} of ${name}`,
    role: 'operator',
    description: "During maintenance, the peer's data is not rebuilt elsewhere while it is down.",
    fields: isStart
      ? [
          { name: 'for_ms', label: 'Duration', initial: defaults.maintenance },
          {
            name: 'force',
            label: 'Start even if it is not safe',
            type: 'checkbox',
            isOptional: true,
          },
        ]
      : [],
    preview: async client => {
      if (!isStart) return null
      const { ok, reasons } = await client.call('peer.ok_to_stop', { params })
      return (
        <Callout tone={ok ? 'ok' : 'warn'}>
          <strong>{ok ? `${name} can be stopped now.` : `Do not stop ${name} now.`}</strong>
          {reasons.map(reason => (
            <p>
              <Message text={reason} />
            </p>
          ))}
        </Callout>
      )
    },
    command: form =>
      `shoal peer maintenance ${name} ${isStart ? 'on' : 'off'}${form.flags({ for: 'for_ms', force: 'force' })}`,
    run: async (client, form) => {
      const for_ms = form.optional('for_ms', parsePositiveDuration) ?? 0
      const body = { for_ms, force: form.isSet('force') }
      await client.call('peer.maintenance', { params, body })
      return `${name} is ${isStart ? '' : 'no longer '}in maintenance`
    },
  }
}
