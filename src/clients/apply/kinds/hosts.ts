// The section `[[host]]` of a cluster file.

import { ShoalError } from '../../../common/errors.ts'
import { requireIdentity } from '../../../common/host-rules.ts'
import { canonicalInitiator, withPrefixLength } from '../../../common/initiators.ts'
import * as is from '../fields.ts'
import { type Context, defineKind, required, type Values } from '../kind.ts'

const fields = {
  name: is.name('host'),
  initiators: is.set(is.textual(canonicalInitiator, String)),
  networks: is.set(is.textual(withPrefixLength, String)),
  certificates: is.set(is.text),
  chap: is.choice('none', 'one_way', 'mutual'),
  secret_file: is.writeOnly(is.text),
}

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[host]]` of a cluster file.
 */
export const hosts = defineKind({
  section: 'host',
  fields,
  id: ['name'],
  secrets: ['secret_file'],
  read: async api =>
    (await api.call('host.list')).map(({ name, chap, initiators, networks, certificates }) => ({
      name,
      initiators: initiators.toSorted(),
      networks: networks.toSorted(),
      certificates: certificates.toSorted(),
      chap,
    })),
  verify: ({ initiators = [], certificates = [] }) => requireIdentity({ initiators, certificates }),
  create: (wanted, context) => {
    if (wanted.chap === undefined && wanted.initiators?.length && !wanted.networks?.length) {
      throw new ShoalError('refused', 'any machine could log in as this host', {
        next: 'add chap = "one_way" with a secret_file, or networks, or chap = "none"',
      })
    }
    const body = { name: wanted.name, ...settingsOf(wanted, context) }
    return { run: () => context.api.call('host.create', { body }) }
  },
  change: ({ name, chap }, changes, context, wanted, isSecretNew) => {
    if (changes.initiators?.length === 0) {
      throw new ShoalError('refused', 'the last initiator of a host cannot be removed', {
        next: 'delete the host, and create it again',
      })
    }
    const declined = wanted.chap === 'none' && { chap: wanted.chap }
    const renewed = isSecretNew && { chap: wanted.chap ?? chap }
    const body = settingsOf({ ...changes, ...renewed, ...declined }, context)
    return { run: () => context.api.call('host.set', { params: { name }, body }) }
  },
  remove: ({ name }, { api }) => ({ run: () => api.call('host.delete', { params: { name } }) }),
})

/**
 * Returns the settings of a host for the API. Secrets must come from a file, because a generated
 * one would have to be printed, and would end up in the log of a playbook.
 */
function settingsOf(values: Values<typeof fields>, { readFile }: Context) {
  const { initiators = [], networks = null, certificates, chap = null } = values
  if (chap === 'mutual') {
    throw new ShoalError('refused', 'mutual CHAP needs a secret that the cluster generates', {
      next: 'first run: shoal host create NAME --mutual-chap',
    })
  }
  const secret = chap === 'one_way' ? readFile(required(values.secret_file, 'secret_file')) : null
  return {
    initiators: initiators.length > 0 ? initiators : null,
    networks,
    certificates,
    chap,
    secret,
  }
}
