// Draws requests for every route of the API from its schemas, as a hostile tenant of the project `lab` would
// send them. Most name the tenant's own objects, so that they take effect. The others aim at `shop`.
import { routes } from '../../../src/api/contract.ts'
import type { EndpointName } from '../../../src/api/endpoints.ts'
import type { Dice } from '../dice.ts'

/** The keywords of JSON Schema that the routes use. */
interface Schema {
  type?: string
  const?: unknown
  enum?: unknown[]
  anyOf?: Schema[]
  oneOf?: Schema[]
  items?: Schema
  properties?: Record<string, Schema>
  required?: string[]
  minimum?: number
  maximum?: number
}

/** A request, in the form that `ApiClient.call` takes. */
export interface DrawnRequest {
  name: EndpointName
  input: { params?: never; query?: never; body?: never }
}

const MiB = 2 ** 20
const own = ['lab-a', 'lab-b', 'lab-c', 'lab-d']
const foreign = ['shop-db', 'shop-log', 'debian', 'lab-a~1', 'lab-/../shop-db', 'lab-a@shop-db', '']
const labels = [
  { app: 'shop' },
  { app: 'shop' },
  { 'docker.name': 'db' },
  { 'shoal.schedule': 'group' },
  { 'shoal.backup-target': 'shop' },
  { 'shoal.backup-target': null },
]
/** These create most of the load, so they are drawn more often. */
const frequent: EndpointName[] = [
  'volume.create',
  'volume.create',
  'volume.set',
  'volume.resize',
  'volume.label',
  'volume.clone',
  'volume.clone_current',
  'volume.delete',
  'volume.restore',
  'snapshot.create',
  'snapshot.create',
  'snapshot.delete',
  'schedule.add',
  'backup.create',
  'backup.create',
  'backup.create_group',
  'backup.restore',
  'backup.cancel',
  'transfer.send',
  'transfer.receive',
]

/** The tenant's choices. The same seed gives the same requests. */
export class HostileTenant {
  readonly #dice: Dice
  readonly #deck: EndpointName[] = []

  constructor(dice: Dice) {
    this.#dice = dice
  }

  /** Every second request goes through all routes in turn. */
  next(): DrawnRequest {
    if (this.#deck.length === 0) {
      const all = Object.keys(routes) as EndpointName[]
      this.#deck.push(...this.#dice.shuffle(all).flatMap(one => [one, this.#dice.pick(frequent)]))
    }
    const name = this.#deck.pop()!
    const { endpoint, params, query, body } = routes[name]
    const isOfSnapshot = endpoint.includes('/snapshots/:name')
    const parts = Object.entries({ params, query, body }).filter(([, schema]) => schema)
    const input = parts.map(([part, schema]) => [
      part,
      this.#value(schema as Schema, part, part === 'params' && isOfSnapshot),
    ])
    return { name, input: Object.fromEntries(input) }
  }

  #value(schema: Schema, field: string, isOfSnapshot = false): unknown {
    const dice = this.#dice
    const alternatives = schema.anyOf ?? schema.oneOf
    if (field === 'labels') return dice.pick(labels)
    if (alternatives) return this.#value(dice.pick(alternatives), field)
    if (schema.enum || 'const' in schema) return dice.pick(schema.enum ?? [schema.const])
    switch (schema.type) {
      case 'object': {
        const isWanted = (name: string) =>
          schema.required?.includes(name) ||
          dice.below(['thick', 'labels'].includes(name) ? 2 : 6) === 0
        const fields = Object.entries(schema.properties ?? {}).filter(([name]) => isWanted(name))
        return Object.fromEntries(
          fields.map(([name, one]) => [name, this.#value(one, name, isOfSnapshot)]),
        )
      }
      case 'array':
        return Array.from({ length: 1 + dice.below(2) }, () =>
          this.#value(schema.items ?? {}, field),
        )
      case 'boolean':
        return dice.below(4) > 0
      case 'integer':
      case 'number':
        return Math.min(
          Math.max(this.#number(field), schema.minimum ?? 0),
          schema.maximum ?? Infinity,
        )
      case 'string':
        return this.#text(isOfSnapshot ? 'snapshots' : field)
      default:
        return null
    }
  }

  #number(field: string): number {
    if (field === 'size') return MiB * this.#dice.pick([1, 4, 8, 64, 128, 2 ** 20])
    return this.#dice.pick(field.endsWith('_ms') ? [5_000, 60_000, 1e10] : [1, 2, 1_000, 2 ** 20])
  }

  #text(field: string): string {
    const dice = this.#dice
    const volume = dice.pick(dice.below(6) === 0 ? foreign : own)
    const choices: Record<string, string[]> = {
      snapshots: [`${volume}@s`, `${volume}@s`, `${volume}@t`, 'debian@base'],
      snapshot: ['s', 't'],
      from: ['s'],
      to: ['s', 't'],
      target: ['common', 'common', 'shop'],
      policy: ['default'],
      peer: ['p1', 'p2', 'p3'],
    }
    return dice.pick(choices[field] ?? [volume])
  }
}
