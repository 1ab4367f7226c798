// Seeded random choices for tests.
import { type Random, seededRandom } from '../../src/common/random.ts'

/** Concurrent activities each need their own, so that their choices do not depend on timing. */
export class Dice {
  readonly #random: Random

  constructor(seed: number) {
    this.#random = seededRandom(seed)
  }

  below(bound: number): number {
    return Math.floor(this.#random.fraction() * bound)
  }

  /** Returns an integer from `low` to `high`, inclusive. */
  between(low: number, high: number): number {
    return low + this.below(high - low + 1)
  }

  chance(probability: number): boolean {
    return this.#random.fraction() < probability
  }

  pick<T>(items: readonly T[]): T {
    return items[this.below(items.length)]!
  }

  shuffle<T>(items: readonly T[]): T[] {
    const left = [...items]
    return items.map(() => left.splice(this.below(left.length), 1)[0]!)
  }

  /** Returns a new generator that is seeded by this one. */
  fork(): Dice {
    return new Dice(this.below(2 ** 32))
  }
}
