import { ApiClient } from '../api/client.ts'
import { ShoalCommand } from '../cli/base-command.ts'
import { hasCode } from '../cli/repeatable.ts'
import { requireRemote, savedToken, saveToken } from '../cli/saved-tokens.ts'
import { resolveServer } from '../cli/server-address.ts'

export default class Logout extends ShoalCommand {
  static override summary = 'Revoke and forget the token of shoal login'
  static override description = 'Your session with the identity provider is not affected.'
  static override examples = ['<%= config.bin %> logout --server https://p1.example.org:8440']

  async run(): Promise<void> {
    const { flags } = await this.parse(Logout)
    const server = requireRemote(resolveServer(flags, undefined))
    const token = savedToken(server)
    const changed = token !== undefined
    if (changed) {
      await new ApiClient({ ...server, token }).call('sign_in.end').catch(thrown => {
        // The token has ended already.
        if (!hasCode(thrown, 'unauthorized')) throw thrown
      })
      await saveToken(server, undefined)
    }
    this.print(flags.json, { changed }, () => (changed ? 'signed out' : 'not signed in'))
  }
}
