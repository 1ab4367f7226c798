// Finds out whether the API would accept the request of a step, without sending it. The step itself builds
// that request, so a dry run cannot check another one than the run sends.
import type { Api } from '../../api/client.ts'

/** Checks the body of a call against the schema of its route. @throws ShoalError `bad_request`. */
export type BodyCheck = (name: Parameters<Api['call']>[0], body: unknown) => void

/** Ends a step at its first call. */
class Intercepted extends Error {}

/** Provides the client for a plan, and can cut that off from the cluster while a step runs. */
export class Rehearsal {
  readonly api: Api
  readonly #check: BodyCheck
  #isRehearsing = false

  constructor(api: Api, check: BodyCheck) {
    this.api = this.#guard(api)
    this.#check = check
  }

  /** Runs a step up to its first call, which is only checked. Nothing else may use `api` meanwhile. */
  async rehearse(run: () => Promise<unknown>): Promise<void> {
    this.#isRehearsing = true
    try {
      await run()
    } catch (thrown) {
      if (!(thrown instanceof Intercepted)) throw thrown
    } finally {
      this.#isRehearsing = false
    }
  }

  #guard(api: Api): Api {
    return {
      onPeer: peer => this.#guard(api.onPeer(peer)),
      call: async (name, input) => {
        if (!this.#isRehearsing) return api.call(name, input)
        this.#check(name, input?.body)
        throw new Intercepted()
      },
    }
  }
}
