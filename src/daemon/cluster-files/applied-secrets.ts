// Remembers which secrets a cluster file has given to an object, so that a plan notices a new one. Only
// some peers can decrypt a given secret, so a document has a keyed hash of it instead. The hash also covers
// the stored form of the secret, and thus no longer matches once a command has replaced that.
import { createHmac } from 'node:crypto'
import type { ClusterPort } from '../../data/cluster-port.ts'
import { Collection } from '../../data/documents.ts'
import type { ClusterState } from '../../data/state.ts'
import type { Secrets } from '../../services/credentials/secrets.ts'
import { usersOf } from '../../services/failover/passwords.ts'
import { storageOf } from '../../state/documents/tie-break.ts'
import { allServices, serviceName } from '../../state/exports/services.ts'

/** The hashes, by `SECTION/NAME`. */
const hashes = new Collection<string>('applied-secret')

/** Returns, for each section with secrets, a value that changes with the secrets of an object. */
const storedForms: Record<string, (state: ClusterState, name: string) => unknown> = {
  host: (state, name) => state.iscsi.hosts.find(one => one.name === name)?.chap?.id,
  remote: (state, name) => state.sites.remotes.find(one => one.name === name)?.sealed,
  backup_target: (state, name) => state.sites.targets.find(one => one.name === name)?.sealed,
  tie_breaker: state => storageOf(state)?.sealed,
  share_user: (state, name) => {
    const [share, user] = name.split('/')
    const service = allServices(state).find(one => serviceName(state, one) === share)
    return service && usersOf(service).find(one => one.name === user)?.copies[0]?.sealed
  },
}

/** The secrets that a file has for one object. */
export interface EntrySecret {
  kind: string
  name: string
  secret: string
}

/** Compares and records the secrets of cluster files. It works only on a voter. */
export class AppliedSecrets {
  readonly #cluster: ClusterPort
  readonly #secrets: Secrets

  constructor(cluster: ClusterPort, secrets: Secrets) {
    this.#cluster = cluster
    this.#secrets = secrets
  }

  /** Returns whether the object is not known to have these secrets. */
  async isNew(wanted: EntrySecret): Promise<boolean> {
    const state = await this.#cluster.state()
    const known = hashes.get(state, `${wanted.kind}/${wanted.name}`)
    return known === undefined || known !== (await this.#hash(state, wanted))
  }

  /** Records that the object has just been given these secrets, and forgets an object that is gone. */
  async record(applied: EntrySecret): Promise<void> {
    // Another peer may have made the change.
    await this.#cluster.catchUp()
    await this.#cluster.change(async state => {
      const own = `${applied.kind}/${applied.name}`
      const gone = [...hashes.all(state).keys()].find(key => {
        const [, kind, name] = /^(\w+)\/(.*)$/.exec(key)!
        return key !== own && storedForms[kind!]!(state, name!) === undefined
      })
      const write = hashes.write(state, own, await this.#hash(state, applied))
      return gone === undefined ? write : [write, hashes.write(state, gone, undefined)]
    })
  }

  async #hash(state: ClusterState, { kind, name, secret }: EntrySecret): Promise<string> {
    const content = JSON.stringify([kind, name, secret, storedForms[kind]!(state, name)])
    const key = await this.#secrets.derive('applied secrets')
    return createHmac('sha256', key).update(content).digest('base64')
  }
}
