// The API routes with which `--if-absent` compares what no reply shows: the secrets of an object. Each needs
// the role that could replace the secret, and runs on a peer that can decrypt it.
import { Type } from 'typebox'
import { findUser } from '../../services/failover/passwords.ts'
import { hiddenDifferences } from '../../services/protection/backups/targets/comparison.ts'
import { findHost } from '../../services/volume/iscsi/hosts.ts'
import { define } from '../route.ts'
import type { Services } from '../services.ts'
import { bucketFields } from './backup-targets.ts'
import { Name, OrNull, Secret } from './schemas.ts'

const ByName = Type.Object({ name: Name })
const SecretText = Secret(Type.String({ maxLength: 65_536 }))

const comparison = {
  isReadOnly: true,
  reply: Type.Object({
    differs: Type.Array(Type.String(), { description: 'the fields that have another value' }),
  }),
}

/** Returns the name of a peer that has one of the `copies` of a secret, which is this one if possible. */
async function holderOf(copies: { peer: number }[], { peers, membership }: Services) {
  const { peer: self } = await membership.show()
  const holders = (await peers.list()).filter(({ id }) => copies.some(one => one.peer === id))
  return (holders.find(one => one.name === self) ?? holders.find(one => one.state !== 'down'))?.name
}

/** The routes that compare secrets. */
export const comparisonRoutes = {
  'host.compare': define(
    {
      ...comparison,
      endpoint: 'POST /v1/hosts/:name/comparisons',
      summary: 'Check whether a host has this secret',
      runsOn: (state, { name }, services) =>
        holderOf(findHost(state, name!).chap?.copies ?? [], services),
      params: ByName,
      body: Type.Object({ secret: SecretText }),
    },
    async ({ services, params, body }) => {
      const host = findHost(await services.cluster.state(), params.name)
      return { differs: (await services.iscsi.hasSecret(host, body.secret)) ? [] : ['secret'] }
    },
  ),
  'share.compare_user': define(
    {
      ...comparison,
      endpoint: 'POST /v1/shares/:name/users/:user/comparisons',
      role: 'operator',
      summary: 'Check whether a user of an SMB share has this password',
      runsOn: (state, { name, user }, services) =>
        holderOf(findUser(state, name!, user!).copies, services),
      params: Type.Object({ name: Name, user: Name }),
      body: Type.Object({ password: SecretText }),
    },
    async ({ services, params, body }) => {
      const user = findUser(await services.cluster.state(), params.name, params.user)
      return {
        differs: (await services.shares.hasPassword(user, body.password)) ? [] : ['password'],
      }
    },
  ),
  'remote.compare': define(
    {
      ...comparison,
      endpoint: 'POST /v1/remotes/:name/comparisons',
      needsVoter: true,
      summary: 'Check whether a remote has this token and these certificates',
      params: ByName,
      body: Type.Object({ token: SecretText, ca: bucketFields.ca }),
    },
    async ({ services, params, body }) => ({
      differs: await services.sites.remotes.hiddenDifferences(params.name, body),
    }),
  ),
  'backup_target.compare': define(
    {
      ...comparison,
      endpoint: 'POST /v1/backup-targets/:name/comparisons',
      needsVoter: 'no_witness',
      summary: 'Check whether a backup target has this place, these credentials and this key',
      params: ByName,
      body: Type.Object({ url: Name, ...bucketFields, key: OrNull(SecretText) }),
    },
    async ({ services, params, body }) => {
      const state = await services.cluster.state()
      const { secrets } = services.sites.targets
      return { differs: await hiddenDifferences(state, secrets, params.name, body) }
    },
  ),
}
