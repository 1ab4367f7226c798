// Compares a request for a backup target with the stored one, including the secrets that no view shows.
import type { ClusterState } from '../../../../data/state.ts'
import { credentialsOf, type NewPlace, parsePlace } from '../../../buckets/places.ts'
import { parseAgeKey } from './age-key.ts'
import { findTarget } from './target-records.ts'
import type { TargetSecretStore } from './target-secrets.ts'

/**
 * Returns the fields of `wanted` in which the target `name` differs. A null `key` is not compared.
 * @throws ShoalError `not_found`; `usage` for an invalid field; the errors of `TargetSecretStore.open`.
 */
export async function hiddenDifferences(
  state: ClusterState,
  secrets: TargetSecretStore,
  name: string,
  wanted: NewPlace & { key: string | null },
): Promise<string[]> {
  const target = findTarget(state, name)
  const own = await secrets.open(state, target)
  const place = parsePlace(wanted)
  const access = credentialsOf(place, wanted)
  const caOf = (one: typeof place) => (one.type === 's3' ? one.ca?.trim() : undefined)
  const isEqual = {
    ca: caOf(place) === caOf(target.place),
    access_key_id: access?.access_key_id === own.s3?.access_key_id,
    secret_access_key: access?.secret_access_key === own.s3?.secret_access_key,
    proxy: access?.proxy === own.s3?.proxy,
    virtual_hosted: access?.is_virtual_hosted === own.s3?.is_virtual_hosted,
    key: wanted.key === null || parseAgeKey(wanted.key).toString('hex') === own.key,
  }
  return Object.entries(isEqual).flatMap(([field, holds]) => (holds ? [] : field))
}
