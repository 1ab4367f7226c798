// The answers that the tie-breaker has given this peer, in its file `tie-break.json`. A storage that is restored
// from a snapshot forgets its records, and would then let the loser win too (docs/internals/tie-breaker.md).
import { readFile } from 'node:fs/promises'
import { ShoalError } from '../../common/errors.ts'
import { replaceFile } from '../../common/os/replace-file.ts'
import { withReserve } from '../../common/os/reserve.ts'

/**
 * An answer of the tie-breaker with the ID `id`: the peer that has won the tie-break of one
 * generation.
 */
export interface Answer {
  id: string
  generation: number
  winner: number
}

/** The most answers that are remembered, because each check reads the record of every one. */
const answersMax = 8

/**
 * The file in which this peer remembers the tie-breaker's latest answers. All methods throw if the
 * file cannot be read or written.
 */
export class Answers {
  readonly #path: string
  readonly #reserve: string
  /**
   * The last write of the file, which the next one awaits. Claims can overlap, but writes of the
   * file must not.
   */
  #written = Promise.resolve()

  /** `reserve` is the file whose space is used if the system disk is full. */
  constructor(path: string, reserve: string) {
    this.#path = path
    this.#reserve = reserve
  }

  /** Returns the answers of one storage, oldest first. */
  async of(id: string): Promise<Answer[]> {
    return (await this.#read()).filter(answer => answer.id === id)
  }

  /** Stores an answer durably. */
  add(answer: Answer): Promise<void> {
    const write = async () => {
      const others = (await this.of(answer.id)).filter(one => one.generation !== answer.generation)
      const answers = [...others, answer].slice(-answersMax)
      const text = `${JSON.stringify({ version: 1, answers })}\n`
      return withReserve(this.#reserve, () => replaceFile(this.#path, text))
    }
    this.#written = this.#written.then(write, write)
    return this.#written
  }

  async #read(): Promise<Answer[]> {
    try {
      const { version, answers } = JSON.parse(await readFile(this.#path, 'utf8'))
      if (version === 1 && Array.isArray(answers)) return answers
    } catch (thrown) {
      if ((thrown as NodeJS.ErrnoException).code === 'ENOENT') return []
    }
    throw new ShoalError('io', `cannot read ${this.#path}`, {
      why: 'it is damaged or of a newer version',
      next: 'delete it while both voters are running',
    })
  }
}
