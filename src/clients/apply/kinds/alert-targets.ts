// The section `[[alert_target]]` of a cluster file. The daemon compares the URL, which it never shows.
import * as is from '../fields.ts'
import { type Context, defineKind, type Entry, required } from '../kind.ts'

const fields = {
  name: is.name('alert target'),
  severity: is.choice('warn', 'error'),
  url: is.writeOnly(is.text),
  url_file: is.writeOnly(is.text),
  from: is.writeOnly(is.text),
  to: is.writeOnly(is.set(is.text)),
}

/**
 * How `shoal apply` reads, creates, changes and removes the section `[[alert_target]]` of a cluster
 * file.
 */
export const alertTargets = defineKind({
  section: 'alert_target',
  fields,
  id: ['name'],
  read: async api =>
    (await api.call('alert.list_targets')).map(({ name, severity }) => ({
      name,
      severity: severity as 'warn' | 'error',
    })),
  hasHiddenChange: async (wanted, current, context) => {
    if (wanted.url === undefined && wanted.url_file === undefined) return false
    const body = requestOf({ ...current, ...wanted }, context)
    return !(await context.api.call('alert.compare_target', { body })).equal
  },
  create: (wanted, context) => {
    const body = requestOf(wanted, context)
    return { run: () => context.api.call('alert.add_target', { body }) }
  },
  change: (current, changes, context) => {
    const body = { ...requestOf({ ...current, ...changes }, context), replace: true }
    return { run: () => context.api.call('alert.add_target', { body }) }
  },
  remove: ({ name }, { api }) => ({
    run: () => api.call('alert.remove_target', { params: { name } }),
  }),
})

function requestOf(target: Entry<typeof fields, 'name'>, { readFile }: Context) {
  const { name, severity = 'warn', from = null, to = [], url_file } = target
  const url = url_file === undefined ? required(target.url, 'url') : readFile(url_file)
  const isMail = url.startsWith('smtp')
  return { name, severity, from, to, webhook: isMail ? null : url, smtp: isMail ? url : null }
}
