import { Args, Flags } from '@oclif/core'
import type { Body } from '../../../api/contract.ts'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { renderFields } from '../../../cli/format/output.ts'
import { createOnce, hiddenRules, ifAbsentFlag } from '../../../cli/repeatable.ts'
import { readSecret } from '../../../cli/secret.ts'
import { isOutputEmptied, secretMissingError } from '../../../cli/secret-output.ts'
import { ShoalError } from '../../../common/errors.ts'

export default class ShareUserSet extends ShoalCommand {
  static override summary = 'Add a user to an SMB share, or give it a new password'
  static override description =
    'A generated password is printed only once. All users see the same files. Changing an existing ' +
    'user restarts the server, so all clients of the share reconnect.'
  static override examples = [
    '<%= config.bin %> share user set office alice',
    '<%= config.bin %> share user set office audit --read-only --password-stdin',
  ]
  static override args = {
    name: Args.string({ required: true, description: 'share name' }),
    user: Args.string({ required: true, description: 'user name' }),
  }
  static override flags = {
    ...ifAbsentFlag,
    'read-only': Flags.boolean({ description: 'the user may not change anything' }),
    'password-stdin': Flags.boolean({
      description: 'read the password from standard input instead of generating it',
    }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ShareUserSet)
    const password = flags['password-stdin'] ? await readSecret('password: ') : null
    if (password !== null && (password.length < 8 || password.length > 127))
      throw new ShoalError('usage', 'invalid password', { next: 'use 8 to 127 characters' })
    const body: Body<'share.set_user'> = { password, read_only: flags['read-only'] === true }
    const api = this.client(flags)
    const hidden = hiddenRules(() =>
      api.call('share.compare_user', { params: args, body: { password: password! } }),
    )
    const user = await createOnce(flags, {
      what: `user ${args.user}`,
      find: async () => {
        const { users } = await api.call('share.show', { params: { name: args.name } })
        return users.find(one => one.name === args.user)
      },
      request: body,
      rules: () => ({ password: password === null || hidden('password') }),
      create: () => api.call('share.set_user', { params: args, body }),
    })
    if (!user.changed && password === null && isOutputEmptied()) {
      const next =
        'pass a password of your own with --password-stdin; to replace it, omit --if-absent'
      throw secretMissingError(`user ${user.name}`, next)
    }
    this.print(flags.json, user, () =>
      renderFields([
        ['user', user.name],
        ['access', user.read_only ? 'read-only' : 'read and write'],
        ['password', user.changed ? (user.password ?? 'as entered') : 'unchanged'],
      ]),
    )
  }
}
