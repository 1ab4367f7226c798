// What the daemon's service for cluster files uses of this folder: the dump, and the plan for a request.

import type { Api } from '../../api/client.ts'
import type { Contract, Reply } from '../../api/contract.ts'
import { ShoalError } from '../../common/errors.ts'
import { formatToml, located, parseFile, titleOf, toDocument } from './file.ts'
import { isSingle } from './kind.ts'
import { kinds } from './kinds/index.ts'
import {
  type Access,
  type Change,
  formatChange,
  neededSections,
  Planner,
  readInventory,
} from './plan.ts'
import { type BodyCheck, Rehearsal } from './rehearsal.ts'

type Request = Contract['cluster_file.plan']['body']
type Plan = Reply<'cluster_file.plan'>

/** With these, the change itself is refused with a more precise error, or needs no forecast. */
const forecastRefusals = ['usage', 'bad_request', 'not_found', 'exists', 'refused', 'unsupported']

/** Returns the configuration of the cluster as a file. */
export async function dumpFile(api: Api, format: 'toml' | 'json'): Promise<string> {
  const document = toDocument(await readInventory(api))
  return format === 'json' ? JSON.stringify(document) : formatToml(document)
}

/**
 * Compares a file with the cluster. `describe` returns the plan as the API shows it. It fails if the
 * cluster would refuse a change, and with `needsForecast` also if the changes cannot be placed.
 * @throws ShoalError for the first entry that is wrong, or cannot be made to match.
 */
export async function planFile(
  client: Api,
  request: Request,
  { isSecretNew, checkBody }: Pick<Access, 'isSecretNew'> & { checkBody: BodyCheck },
) {
  const rehearsal = new Rehearsal(client, checkBody)
  const { api } = rehearsal
  const { file, files = {}, credentials, prune = [] } = request
  const wanted = parseFile(file)
  const unknown = prune.find(one => !kinds.some(kind => kind.section === one && !isSingle(kind)))
  if (unknown !== undefined)
    throw new ShoalError('usage', `there is no section ${unknown} to prune`)
  const current = await readInventory(api, neededSections(wanted, prune))
  const readFile = (path: string): string => {
    if (Object.hasOwn(files, path)) return files[path]!.trim()
    throw new ShoalError('usage', `cannot read ${path}`, {
      next: 'check the path; a request must have the content in its field "files"',
    })
  }
  const planner = new Planner({ wanted, current }, prune, {
    api,
    readFile,
    credentials,
    isSecretNew,
  })
  const changes = await planner.plan()
  const describe = async ({ needsForecast }: { needsForecast: boolean }): Promise<Plan> => {
    for (const change of changes) await checkChange(change, rehearsal)
    const forecast = await forecastOf(api, changes, request).catch(thrown => {
      if (needsForecast || !forecastRefusals.includes(thrown.code)) throw thrown
      return undefined
    })
    const own = changes.flatMap(one => one.risk ?? [])
    const risks = [...own, ...(forecast?.risks.map(one => one.message) ?? [])]
    const confirm = risks.length > 0 ? await planner.confirmationName() : null
    return { changes: changes.map(viewOf), notes: planner.notes(), risks, confirm, forecast }
  }
  return { changes, describe }
}

/** Says what a change does, without its values. */
export function titleOfChange({ action, kind, name }: Change): string {
  return `${action} ${titleOf(kind, name)}`
}

/** Makes one change. @throws ShoalError that names its entry. */
export async function makeChange(change: Change, signal: AbortSignal): Promise<void> {
  await change.run(signal).catch(thrown => {
    throw located(titleOf(change.kind, change.name), thrown)
  })
}

/**
 * Runs those checks of a change that do not depend on the earlier ones.
 * @throws ShoalError that names its entry.
 */
async function checkChange(change: Change, rehearsal: Rehearsal): Promise<void> {
  try {
    await rehearsal.rehearse(change.run)
    await change.check?.()
  } catch (thrown) {
    // A caller may compare a file with the cluster although it could not apply it.
    if (thrown instanceof ShoalError && thrown.code === 'denied') return
    throw located(titleOf(change.kind, change.name), thrown)
  }
}

/** A forecast covers the whole cluster, so it needs an operator or an admin without a prefix. */
async function forecastOf(api: Api, changes: Change[], { bytes_per_second }: Request) {
  const steps = changes.flatMap(one => one.placement ?? [])
  if (steps.length === 0) return undefined
  const { role, prefix } = await api.call('token.whoami')
  if (prefix !== undefined || role === 'viewer') return undefined
  const change = { type: 'steps', steps } as const
  return api.call('placement.plan', {
    body: { change, bytes_per_second: bytes_per_second ?? null },
  })
}

function viewOf(change: Change): Plan['changes'][number] {
  const { action, kind, name, from, to, risk = null, note = null } = change
  return { action, kind, name, from, to, risk, note, text: formatChange(change) }
}
