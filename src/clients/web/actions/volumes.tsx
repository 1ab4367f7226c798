// The actions on volumes, on their attachments and on the recycle bin.
import type { Reply } from '../../../api/contract.ts'
import { defaults } from '../../../common/defaults.ts'
import { formatInterval } from '../../../common/duration.ts'
import { checkNewVolumeName } from '../../../common/names.ts'
import { describeOversize } from '../../../common/pool-size.ts'
import { parseSize } from '../../../common/units.ts'
import { Callout, Facts } from '../components/ui.tsx'
import { type Action, type Field, type Form, forEachName } from '../data/action.ts'
import type { Choices } from '../data/choices.ts'
import type { ConsoleClient } from '../data/client.ts'
import { lastAddressOf } from '../data/route.ts'
import { counted, show, someOf } from '../data/text.ts'

type Volume = Reply<'volume.show'>
type Identified = Pick<Volume, 'name' | 'id'>

/**
 * Returns the request fields that address a volume or snapshot by both name and ID. If another one
 * takes the name while a dialog is open, the request then fails instead of affecting it.
 */
export function exactly({ name, id }: Identified) {
  return { params: { name }, ifId: id }
}

/**
 * Returns a function that runs `act` for each of the volumes. `act` receives the volume's name and
 * ID, in the form that `exactly` returns.
 */
function forEachVolume(
  volumes: readonly Identified[],
  verb: string,
  act: (client: ConsoleClient, target: ReturnType<typeof exactly>) => Promise<unknown>,
): Action['run'] {
  const names = volumes.map(one => one.name)
  return forEachName(names, verb, (client, name) =>
    act(client, exactly(volumes[names.indexOf(name)]!)),
  )
}

const sizeHint = 'A number with a unit, such as 512MiB, 10GiB or 2TiB.'

/** The choice among the peers that are running. */
export function peerField({ peers }: Pick<Choices, 'peers'>): Field {
  const options = peers.filter(peer => !['down', 'out'].includes(peer.state)).map(one => one.name)
  return { name: 'peer', label: 'Peer', options }
}

/** The rate limit of a mirror or a backup, for `parseRate`. */
export const limitField: Field = {
  name: 'limit',
  label: 'Rate limit',
  placeholder: '100MiB',
  hint: 'Compressed data per second.',
  isOptional: true,
}

/** The consent to a copy that is less protected than its volume. */
export const decryptField: Field = {
  name: 'decrypt',
  label: 'Accept an unencrypted copy of an encrypted volume',
  type: 'checkbox',
}

/** Parses `100MiB` or `100MiB/s` into bytes per second. @throws ShoalError `usage`. */
export function parseRate(text: string): number {
  return parseSize(text.replace(/\/s$/, ''))
}

/** Describes one volume by its name, and several by their number. */
export function volumesText(names: readonly string[]): string {
  return names.length === 1 ? names[0]! : counted(names.length, 'volume')
}

/** Returns the console's action for `shoal volume create`. */
export function createVolume({ policies }: Choices): Action {
  return {
    id: 'volume.create',
    label: 'Create volume',
    title: 'Create a volume',
    submitLabel: 'Create',
    role: 'operator',
    description: 'A volume uses space only for the data that has been written to it.',
    fields: [
      { name: 'name', label: 'Name', placeholder: 'db0', isNewVolume: true },
      { name: 'size', label: 'Size', initial: '10GiB', hint: sizeHint },
      { name: 'policy', label: 'Policy', options: policies },
      { name: 'shared', label: 'Allow several peers to use it at once', type: 'checkbox' },
    ],
    command: form =>
      `shoal volume create ${form.word('name')} --size ${form.word('size')}${form.flags({ policy: 'policy', shared: 'shared' })}`,
    run: async (client, form) => {
      const body = {
        name: form.parse('name', checkNewVolumeName),
        size: form.parse('size', parseSize),
        policy: form.text('policy'),
        block_size: defaults.blockSize,
        shared: form.isSet('shared'),
      }
      return `Created volume ${(await client.call('volume.create', { body })).name}`
    },
  }
}

/** Returns the console's action for `shoal volume resize`. */
export function resizeVolume(volume: Volume): Action {
  const { name, size, policy } = volume
  /** The preview's warning that the size in the form exceeds the available space, or null. */
  let excess: string | null = null
  return {
    id: 'volume.resize',
    label: 'Resize',
    title: `Resize ${name}`,
    role: 'operator',
    description: `The volume has ${show.size(size)}. It can grow, also while it is in use. Only a range that was never written can be given back.`,
    fields: [{ name: 'size', label: 'New size', hint: sizeHint }],
    preview: async (client, form) => {
      const wanted = form.parse('size', parseSize)
      const { capacity } = await client.call('policy.show', { params: { name: policy } })
      excess = wanted > size && !volume.thick ? describeOversize(wanted, capacity) : null
      return (
        excess && (
          <Callout tone="warn">
            {show.size(wanted)} is {excess}.
          </Callout>
        )
      )
    },
    confirm: () => excess && name,
    command: form => `shoal volume resize ${name} ${form.word('size')}`,
    run: async (client, form) => {
      const body = { size: form.parse('size', parseSize) }
      const resized = await client.call('volume.resize', { ...exactly(volume), body })
      return `Resized ${name} to ${show.size(resized.size)}`
    },
  }
}

/** Returns the console's action for `shoal volume rename`. */
export function renameVolume(volume: Volume): Action {
  const { name } = volume
  return {
    id: 'volume.rename',
    label: 'Rename',
    title: `Rename ${name}`,
    role: 'operator',
    fields: [{ name: 'name', label: 'New name', isNewVolume: true }],
    command: form => `shoal volume rename ${name} ${form.word('name')}`,
    run: async (client, form) => {
      const body = { name: form.parse('name', checkNewVolumeName) }
      await client.call('volume.rename', { ...exactly(volume), body })
      location.replace(`#/volumes/${body.name}`)
      return `Renamed ${name} to ${body.name}`
    },
  }
}

/** Returns the console's action for `shoal volume set --policy`. A weaker policy must be confirmed. */
export function changePolicy(volume: Volume, { policies }: Choices): Action | null {
  const { name, policy } = volume
  const options = policies.filter(other => other !== policy)
  const weaker = new Set<string>()
  const request = (form: Form, dry_run: boolean) => ({
    ...exactly(volume),
    body: { policy: form.text('policy'), dry_run },
  })
  if (options.length === 0) return null
  return {
    id: 'volume.change_policy',
    label: 'Change policy',
    title: `Move ${name} to another policy`,
    role: 'operator',
    description: 'The data is copied in the background, while the volume stays in use.',
    fields: [{ name: 'policy', label: 'Policy', options }],
    preview: async (client, form) => {
      const { from, to, space } = await client.call('volume.set_policy', request(form, true))
      if (to.tolerates < from.tolerates) weaker.add(to.policy)
      const scheme = (one: typeof to) =>
        `${one.redundancy}; the data survives ${counted(one.tolerates, 'failure')}`
      const facts = {
        Now: scheme(from),
        Then: scheme(to),
        'To copy': !!space && show.size(space.needed),
      }
      return <Facts facts={facts} />
    },
    confirm: form => (weaker.has(form.text('policy')) ? name : null),
    command: form => `shoal volume set ${name} --policy ${form.word('policy')}`,
    run: async (client, form) => {
      await client.call('volume.set_policy', request(form, false))
      return `Moving ${name} to policy ${form.text('policy')}`
    },
  }
}

/** Returns the console's action for `shoal volume set --shared` or `--no-shared`. */
export function toggleSharing(volume: Volume): Action {
  const { name, shared } = volume
  return {
    id: shared ? 'volume.unshare' : 'volume.share',
    label: shared ? 'Make exclusive' : 'Make shared',
    title: shared ? `Allow only one peer to use ${name}` : `Allow several peers to use ${name}`,
    role: 'operator',
    description: shared
      ? 'Only one peer at a time can then use the volume.'
      : 'Several peers can then use the volume at once. An ordinary file system that is mounted twice is corrupted.',
    command: () => `shoal volume set ${name} ${shared ? '--no-shared' : '--shared'}`,
    run: async client => {
      await client.call('volume.set', { ...exactly(volume), body: { shared: !shared } })
      return `${name} is ${shared ? 'no longer ' : ''}shared`
    },
  }
}

/** Returns the console's action for `shoal volume set --protect` or `--no-protect`. */
export function protectVolumes(volumes: Identified[], isOn: boolean): Action {
  const names = volumes.map(one => one.name)
  return {
    id: isOn ? 'volume.protect' : 'volume.unprotect',
    label: isOn ? 'Protect' : 'Unprotect',
    title: `${isOn ? 'Protect' : 'End the protection of'} ${volumesText(names)}`,
    role: isOn ? 'operator' : 'admin',
    description:
      'A protected volume cannot be deleted. Only an administrator can end the protection.',
    command: () =>
      names
        .map(name => `shoal volume set ${name} ${isOn ? '--protect' : '--no-protect'}`)
        .join('\n'),
    run: forEachVolume(volumes, isOn ? 'Protected' : 'Unprotected', (client, target) =>
      client.call('volume.set', { ...target, body: { protect: isOn } }),
    ),
  }
}

/** Returns the console's action for `shoal volume scrub`. */
export function scrubVolumes(names: string[]): Action {
  return {
    id: 'volume.scrub',
    label: 'Scrub',
    title: `Scrub ${volumesText(names)}`,
    role: 'operator',
    description: 'Every replica is verified in the background, and corrupt blocks are repaired.',
    command: () => names.map(name => `shoal volume scrub ${name}`).join('\n'),
    run: forEachName(names, 'Scrubbing', (client, name) =>
      client.call('volume.scrub', { params: { name } }),
    ),
  }
}

/** Returns the console's action for `shoal volume flatten`. */
export function flattenVolume(volume: Volume): Action {
  const { name } = volume
  return {
    id: 'volume.flatten',
    label: 'Flatten',
    title: `Flatten ${name}`,
    role: 'operator',
    description: "The parent's data is copied into the clone, which then no longer depends on it.",
    preview: async client => {
      const query = { dry_run: true }
      const { space } = await client.call('volume.flatten', { ...exactly(volume), query })
      if (!space) return null
      const facts = {
        'To copy, at most': show.size(space.needed),
        Available: show.size(space.available),
      }
      return <Facts facts={facts} />
    },
    command: () => `shoal volume flatten ${name}`,
    run: async client => {
      await client.call('volume.flatten', exactly(volume))
      return `Flattening ${name}`
    },
  }
}

/**
 * Returns the console's action for `shoal volume delete`. A token that `isScoped` cannot read for
 * how long the recycle bin keeps them.
 */
export function deleteVolumes(volumes: Identified[], isScoped = false): Action {
  const names = volumes.map(one => one.name)
  return {
    id: 'volume.delete',
    label: 'Delete',
    title: `Delete ${volumesText(names)}`,
    submitLabel: names.length === 1 ? 'Delete volume' : 'Delete volumes',
    role: 'operator',
    isDestructive: true,
    description: `This deletes ${someOf(names)}, with all data and snapshots.`,
    preview: async client => {
      if (isScoped)
        return (
          <p>
            If the cluster keeps deleted volumes, it can be restored from the recycle bin for a
            while.
          </p>
        )
      const { volume_retention_ms: keptMs } = await client.call('cluster.show')
      if (keptMs === 0) return <Callout tone="warn">It cannot be undone.</Callout>
      return <p>A volume can be restored from the recycle bin for {formatInterval(keptMs)}.</p>
    },
    confirm: () => volumesText(names),
    command: () => names.map(name => `shoal volume delete ${name}`).join('\n'),
    run: forEachVolume(volumes, 'Deleted', async (client, target) => {
      await client.call('volume.delete', target)
      if (location.hash.startsWith('#/volumes/')) location.replace(lastAddressOf('volumes'))
    }),
  }
}

/** Returns the console's action for `shoal volume restore`. The names have the form `NAME~ID`. */
export function restoreVolumes(names: string[]): Action {
  const initial = names[0]?.replace(/~\d+$/, '')
  return {
    id: 'volume.restore',
    label: 'Restore',
    title: `Restore ${volumesText(names)}`,
    role: 'operator',
    description: 'A volume returns with its data, snapshots and schedules.',
    fields: names.length === 1 ? [{ name: 'name', label: 'Name', initial }] : [],
    command: form =>
      names.map(name => `shoal volume restore ${name}${form.flags({ as: 'name' })}`).join('\n'),
    run: forEachName(names, 'Restored', (client, name, form) => {
      const body = { name: form.optional('name', checkNewVolumeName) }
      return client.call('volume.restore', { params: { name }, body })
    }),
  }
}

/**
 * Returns the console's action for `shoal volume purge`. The names have the form `NAME~ID`, and are
 * never reused.
 */
export function purgeVolumes(names: string[]): Action {
  return {
    id: 'volume.purge',
    label: 'Purge',
    title: `Purge ${volumesText(names)}`,
    role: 'admin',
    isDestructive: true,
    description: `This destroys ${someOf(names)} and frees the space. It cannot be undone.`,
    confirm: () => volumesText(names),
    command: () => names.map(name => `shoal volume purge ${name}`).join('\n'),
    run: forEachName(names, 'Purged', (client, name) =>
      client.call('volume.purge', { params: { name } }),
    ),
  }
}

/** Returns the console's action for `shoal attach`. */
export function attachVolume(volume: string, choices: Choices): Action {
  return {
    id: 'volume.attach',
    label: 'Attach',
    title: `Attach ${volume}`,
    role: 'operator',
    description: 'The volume appears as a block device on the peer.',
    fields: [peerField(choices), { name: 'read_only', label: 'Read-only', type: 'checkbox' }],
    command: form =>
      `shoal attach ${volume}${form.flags({ 'read-only': 'read_only', peer: 'peer' })}`,
    run: async (client, form) => {
      const { via, queues } = defaults
      const body = { volume, via, queues, read_only: form.isSet('read_only') }
      const { device } = await client.call('device.attach', { peer: form.text('peer'), body })
      return `Attached ${volume} as ${device} on ${form.text('peer')}`
    },
  }
}

/** Returns the console's action for `shoal detach`. */
export function detachVolume(volume: string, peer: string): Action {
  return {
    id: 'volume.detach',
    label: 'Detach',
    title: `Detach ${volume} from ${peer}`,
    role: 'operator',
    description: 'The block device is removed. This is refused while it is mounted or open.',
    command: () => `shoal detach ${volume} --peer ${peer}`,
    run: async client => {
      await client.call('device.detach', { peer, params: { volume } })
      return `Detached ${volume} from ${peer}`
    },
  }
}

/**
 * Returns the console's action for `shoal export create`. Without a `volume`, the operator names
 * one.
 */
export function exportVolume(volume: string | null, choices: Choices): Action {
  const source = { name: 'volume', label: 'Volume or snapshot', placeholder: 'db0 or db0@monday' }
  return {
    id: 'export.create',
    label: volume ? 'Export' : 'Create export',
    title: `Export ${volume ?? 'a volume'}`,
    submitLabel: 'Export',
    role: 'operator',
    description: 'NBD clients on the peer, such as QEMU, can then open it.',
    fields: [...(volume ? [] : [source]), peerField(choices)],
    command: form =>
      `shoal export create ${volume ?? form.word('volume')} --nbd --peer ${form.word('peer')}`,
    run: async (client, form) => {
      const body = { volume: volume ?? form.text('volume'), kind: 'nbd' } as const
      await client.call('export.create', { peer: form.text('peer'), body })
      return `Exported ${body.volume} on ${form.text('peer')}`
    },
  }
}

/** Returns the console's action for `shoal export delete`. A token that `isScoped` must name the volume. */
export function deleteExport(
  { id, volume, peer, kind }: Reply<'export.create'>,
  isScoped = false,
): Action {
  // An iSCSI export has several peers, and any peer can delete it.
  const on = kind === 'iscsi' || kind === 'nvme' ? {} : { peer }
  return {
    id: 'export.delete',
    label: 'Unexport',
    title: `Delete the export of ${volume} on ${peer}`,
    role: 'operator',
    isDestructive: true,
    description: 'The volume and its data remain.',
    fields: [
      { name: 'force', label: 'Disconnect the clients that are using it', type: 'checkbox' },
    ],
    command: form =>
      `shoal export delete ${isScoped ? volume : id}${on.peer ? ` --peer ${peer}` : ''}${form.flags({ force: 'force' })}`,
    run: async (client, form) => {
      const request = { ...on, query: { force: form.isSet('force') } }
      if (isScoped)
        await client.call('export.delete_of_volume', { ...request, params: { name: volume } })
      else await client.call('export.delete', { ...request, params: { id } })
      return `Deleted the export of ${volume}`
    },
  }
}
