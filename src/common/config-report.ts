// Remembers the settings with which the daemon has started, and where each came from, for `shoal config
// show`. It reads the files again on request, to find the changes that await a restart.
import { isDeepStrictEqual } from 'node:util'
import {
  type ConfigSources,
  loadConfig,
  readSettings,
  type Setting,
  withFilesRead,
} from './config.ts'
import { toShoalError } from './errors.ts'

/** The settings in force. Values have the form that they have in the file. */
export interface ConfigView {
  settings: (Setting & { next_start?: Setting['value'] })[]
  /** Why the daemon would not start with the files as they are now. */
  error: string | null
}

/** The settings of a running daemon. Create it at the start. */
export class ConfigReport {
  readonly #sources: ConfigSources
  readonly #inForce: Setting[]

  /**
   * Reads the settings with which the daemon starts.
   * @throws ShoalError as `loadConfig`.
   */
  constructor(sources: ConfigSources) {
    this.#sources = sources
    this.#inForce = readSettings(sources)
  }

  /** Returns the settings in force. A setting has `next_start` if a restart would change it. */
  async show(): Promise<ConfigView> {
    try {
      const sources = await withFilesRead(this.#sources)
      loadConfig(sources)
      const now = readSettings(sources)
      const settings = this.#inForce.map((one, index) => {
        const { value } = now[index]!
        return isDeepStrictEqual(value, one.value) ? one : { ...one, next_start: value }
      })
      return { settings, error: null }
    } catch (thrown) {
      const { message, why } = toShoalError(thrown)
      return { settings: this.#inForce, error: why ? `${message}: ${why}` : message }
    }
  }
}
