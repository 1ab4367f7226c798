// Decides which local user may open the socket of an export, besides the administrators. The choice is made
// when the export is created, and kept in the peer directory, because user IDs are local. `Exports` and the
// exports of backups call it.
import { chown, readFile, stat } from 'node:fs/promises'
import { dirname } from 'node:path'
import { coalesce } from '../../common/coalesce.ts'
import type { Config } from '../../common/config.ts'
import { ShoalError } from '../../common/errors.ts'
import type { MachineFinding } from '../../common/machine-finding.ts'
import { findGroup, findUser, setAccess, setMode, usersInGroup } from '../../common/os/accounts.ts'
import { replaceFile } from '../../common/os/replace-file.ts'

/** A user ID; null for the administrators alone; or the whole export group, as release 2.0 had it. */
type Grant = number | null | 'group'

/** The grants of this peer's exports, by the ID of their volume. */
export class SocketUsers {
  readonly #path: string
  readonly #groupName: string
  readonly #apiGroupName: string
  #grants: Map<number, Grant> | undefined
  #loading: Promise<Map<number, Grant>> | undefined
  #findings: MachineFinding[] = []
  #groups: Promise<(number | undefined)[]> | undefined
  readonly #members = coalesce(() => usersInGroup(this.#groupName))
  /** A full system disk must not prevent an export. A grant that is lost admits no user. */
  readonly #save = coalesce(() => {
    const text = JSON.stringify({ version: 1, grants: [...this.#grants!] })
    return replaceFile(this.#path, text, 0o600).catch(() => undefined)
  })

  /** `path` is the file with the grants. */
  constructor(path: string, config: Pick<Config, 'export.group' | 'api.group'>) {
    this.#path = path
    this.#groupName = config['export.group']
    this.#apiGroupName = config['api.group']
  }

  /**
   * Chooses the user for the sockets of some `volumes`, before their exports are created. `exported` are the
   * volumes that have a socket now. Those keep their user unless `user` names one.
   * @throws ShoalError `not_found` for an unknown user; `unsupported` if the daemon cannot give it a file.
   */
  async choose(volumes: number[], exported: number[], user?: string): Promise<void> {
    const grants = await this.#load(exported)
    const changed = volumes.filter(one => user !== undefined || !exported.includes(one))
    const grant = user === undefined ? await this.#onlyMember() : await requireUser(user)
    if (changed.every(one => (grants.get(one) ?? null) === grant)) return
    for (const volume of changed) grants.set(volume, grant)
    await this.#save()
  }

  /** Sets the permissions of a volume's socket, after `choose` or `review`. */
  async share(path: string, volume: number): Promise<void> {
    await this.#apply(path, this.#grants!.get(volume) ?? null)
  }

  /** Gives a socket to the default user. */
  async shareByDefault(path: string): Promise<void> {
    await this.#apply(path, await this.#onlyMember())
  }

  /**
   * Updates the findings for the `exported` volumes, and forgets the grants of volumes that are gone.
   * `nameOf` returns undefined for those.
   */
  async review(exported: number[], nameOf: (volume: number) => string | undefined): Promise<void> {
    const grants = await this.#load(exported)
    // The caller's state may be older than the newest volume, so only lower IDs are known to be gone.
    const newest = Math.max(...[...grants.keys()].filter(nameOf))
    for (const volume of grants.keys())
      if (volume < newest && !nameOf(volume)) grants.delete(volume)
    const open = exported.filter(one => grants.get(one) === 'group')
    const isShared = open.length > 0 && (await this.#members()).length > 1
    const finding: MachineFinding = {
      health: 'warn',
      code: 'export_group_socket',
      message: `all members of ${this.#groupName} can open the sockets of ${open.length} of this peer's exports`,
      next: `for each, name the user of its client, with --vhost-user if it has that: shoal export create ${nameOf(open[0]!)} --user USER`,
    }
    this.#findings = isShared ? [finding] : []
  }

  findings(): MachineFinding[] {
    return this.#findings
  }

  async #onlyMember(): Promise<number | null> {
    const members = await this.#members()
    return members.length === 1 ? members[0]! : null
  }

  #load(exported: number[]): Promise<Map<number, Grant>> {
    this.#loading ??= this.#read(exported)
    return this.#loading
  }

  /** Without the file, the existing exports are those of an earlier release. */
  async #read(exported: number[]): Promise<Map<number, Grant>> {
    try {
      this.#grants = new Map(JSON.parse(await readFile(this.#path, 'utf8')).grants)
    } catch (thrown) {
      this.#grants = new Map()
      if ((thrown as NodeJS.ErrnoException).code === 'ENOENT')
        for (const volume of exported) this.#grants.set(volume, 'group')
      await this.#save()
    }
    return this.#grants
  }

  /** It runs after every change of the cluster, and writes only what differs, as `setMode` explains. */
  async #apply(path: string, grant: Grant): Promise<void> {
    this.#groups ??= Promise.all([this.#groupName, this.#apiGroupName].map(findGroup))
    const [exportGroup, apiGroup] = await this.#groups
    // The directory is created for the daemon's user only.
    await setMode(dirname(path), 0o711)
    const self = process.getuid!()
    // Only root can give a file to another user. Any other daemon reaches its default user by the group.
    const usesGroup = grant === 'group' || (self !== 0 && grant !== null && grant !== self)
    const owner = typeof grant === 'number' ? grant : self
    if (self === 0 && (await stat(path)).uid !== owner) await chown(path, owner, -1)
    await setAccess(path, usesGroup ? (exportGroup ?? apiGroup) : apiGroup)
  }
}

async function requireUser(name: string): Promise<number> {
  const [id, self] = [await findUser(name), process.getuid!()]
  if (id === undefined)
    throw new ShoalError('not_found', `the peer has no user ${name}`, {
      next: 'name the user that runs the client, or its numeric ID',
    })
  if (self === 0 || id === self) return id
  throw new ShoalError('unsupported', `the daemon cannot give a socket to ${name}`, {
    next: 'run the daemon as root',
  })
}
