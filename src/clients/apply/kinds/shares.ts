// The sections `[[share]]` and `[[share_user]]` of a cluster file. No deletion is forced, so a share with clients
// is never deleted.
import { withPrefixLength } from '../../../common/initiators.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, type Entry, missingFrom, required } from '../kind.ts'
import { peerChange } from './exports.ts'

const networks = is.set(is.textual(withPrefixLength, String))
const recreate = 'delete the share first, which keeps its volume: shoal share delete NAME'

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[share]]` of a cluster file.
 * A new share formats its volume if that is blank.
 */
export const shares = defineKind({
  section: 'share',
  fields: {
    volume: is.text,
    protocol: is.choice('nfs', 'smb'),
    address: is.text,
    peers: is.set(is.text),
    allow: networks,
    allow_read_only: networks,
    root_squash: is.flag,
    privileged_ports: is.flag,
    require_encryption: is.flag,
    enabled: is.flag,
    mkfs: is.writeOnly(is.choice('ext4', 'xfs')),
  },
  id: ['volume'],
  fixed: { protocol: recreate, address: recreate },
  isRemovedFirst: true,
  read: async api =>
    (await api.call('share.list')).map(one => {
      const { volume, protocol, address, root_squash, privileged_ports } = one
      const ofNfs = {
        allow_read_only: one.read_only_networks.toSorted(),
        root_squash,
        privileged_ports,
      }
      return {
        volume,
        protocol,
        address,
        peers: one.peers.map(peer => peer.name).sort(),
        allow: one.networks.toSorted(),
        ...(protocol === 'nfs' ? ofNfs : { require_encryption: one.require_encryption }),
        enabled: one.state !== 'disabled',
      }
    }),
  references: ({ volume }) => [['volume', volume]],
  // A network that the file puts into one list leaves the other, also if the file omits that.
  adjust: ({ allow, allow_read_only }, current) => ({
    allow: allow ?? (allow_read_only && missingFrom(allow_read_only, current.allow)),
    allow_read_only:
      allow_read_only ??
      (allow && current.allow_read_only && missingFrom(allow, current.allow_read_only)),
  }),
  create: (wanted, { api }) => {
    const { volume: name, peers = [], root_squash = true, privileged_ports } = wanted
    const body = {
      name,
      peers,
      root_squash,
      privileged_ports,
      require_encryption: wanted.require_encryption,
      size: null,
      policy: null,
      protocol: required(wanted.protocol, 'protocol'),
      address: required(wanted.address, 'address'),
      file_system: wanted.mkfs ?? 'ext4',
      networks: wanted.allow ?? [],
      read_only_networks: wanted.allow_read_only ?? [],
      enabled: wanted.enabled ?? true,
    }
    return { run: () => api.call('share.create', { body }) }
  },
  change: (current, changes, { api }) => {
    const { allow = [], allow_read_only = [] } = { ...current, ...changes }
    const before = [...current.allow!, ...(current.allow_read_only ?? [])]
    const body = {
      networks: allow,
      read_only_networks: allow_read_only,
      remove_networks: missingFrom([...allow, ...allow_read_only], before),
      root_squash: changes.root_squash ?? null,
      privileged_ports: changes.privileged_ports,
      require_encryption: changes.require_encryption,
      ...peerChange(current.peers, changes.peers),
      enabled: changes.enabled ?? null,
      serve_on: null,
    }
    return { run: () => api.call('share.set', { params: { name: current.volume }, body }) }
  },
  remove: ({ volume }, { api }) => ({
    run: () => api.call('share.delete', { params: { name: volume } }),
  }),
})

const userFields = {
  share: is.text,
  name: is.text,
  read_only: is.flag,
  password_file: is.writeOnly(is.text),
}

/**
 * How `shoal apply` handles the section `[[share_user]]` of a cluster file, which names a user of
 * an SMB share.
 */
export const shareUsers = defineKind({
  section: 'share_user',
  fields: userFields,
  secrets: ['password_file'],
  id: ['share', 'name'],
  isRemovedFirst: true,
  read: async api =>
    (await api.call('share.list')).flatMap(({ volume: share, users }) =>
      users.map(({ name, read_only }) => ({ share, name, read_only })),
    ),
  references: ({ share }) => [['share', share]],
  create: setUser,
  change: (current, changes, context) => setUser({ ...current, ...changes }, context),
  remove: ({ share, name }, { api }) => ({
    run: () => api.call('share.remove_user', { params: { name: share, user: name } }),
  }),
})

/**
 * Returns the step that sets a user of a share. The password must come from a file, because a
 * generated one would have to be printed, and would end up in the log of a playbook.
 */
function setUser(user: Entry<typeof userFields, 'share' | 'name'>, { api, readFile }: Context) {
  const password = readFile(required(user.password_file, 'password_file'))
  const params = { name: user.share, user: user.name }
  const body = { password, read_only: user.read_only ?? false }
  return { run: () => api.call('share.set_user', { params, body }) }
}
