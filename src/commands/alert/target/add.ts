import { Args, Flags } from '@oclif/core'
import type { Body } from '../../../api/contract.ts'
import { ShoalCommand } from '../../../cli/base-command.ts'
import { createOnce, ifAbsentFlag, named } from '../../../cli/repeatable.ts'
import { readSecret } from '../../../cli/secret.ts'
import { notKept } from '../../../common/if-absent.ts'

export default class AlertTargetAdd extends ShoalCommand {
  static override summary = 'Send alerts to a webhook or by mail'
  static override description =
    'The target receives one message whenever a health code appears, worsens or clears. The URL ' +
    'is never shown again. Give "-" instead of a URL to read it from standard input, which keeps ' +
    'it out of the shell history and the process list.'
  static override examples = [
    '<%= config.bin %> alert target add chat --webhook -',
    '<%= config.bin %> alert target add ops --smtp - --from shoal@example.com --to ops@example.com',
  ]
  static override args = { name: Args.string({ required: true, description: 'target name' }) }
  static override flags = {
    ...ifAbsentFlag,
    replace: Flags.boolean({
      description: 'replace the target of this name',
      exclusive: ['if-absent'],
    }),
    webhook: Flags.string({
      description: 'http or https URL of a chat service, or of a program that receives JSON',
      helpValue: 'URL',
      exactlyOne: ['webhook', 'smtp'],
    }),
    smtp: Flags.string({
      description: 'mail server, as smtp://[USER:PASSWORD@]HOST[:PORT] or smtps://',
      helpValue: 'URL',
      dependsOn: ['from', 'to'],
    }),
    from: Flags.string({ description: 'address of the sender', helpValue: 'ADDRESS' }),
    to: Flags.string({ description: 'comma-separated recipients', helpValue: 'ADDRESSES' }),
    severity: Flags.option({
      description: 'lowest severity that the target receives',
      options: ['warn', 'error'] as const,
      default: 'warn' as const,
    })(),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(AlertTargetAdd)
    const body: Body<'alert.add_target'> = {
      name: args.name,
      webhook: await readUrl(flags.webhook),
      smtp: await readUrl(flags.smtp),
      from: flags.from ?? null,
      to: flags.to?.split(',').map(address => address.trim()) ?? [],
      severity: flags.severity,
      replace: flags.replace,
    }
    const api = this.client(flags)
    const what = `alert target ${args.name}`
    const hasAddress = async () => (await api.call('alert.compare_target', { body })).equal
    const added = await createOnce(flags, {
      what,
      find: () => named(api.call('alert.list_targets'), args.name),
      request: body,
      rules: () => ({
        webhook: body.webhook === null || hasAddress,
        // The daemon compares the sender and the recipients together with the server.
        smtp: body.smtp === null || hasAddress,
        from: true,
        to: true,
        replace: notKept,
      }),
      create: () => api.call('alert.add_target', { body }),
    })
    const verb = added.changed ? 'added' : 'found'
    this.print(flags.json, added, () => `${verb} ${what}: ${added.destination}`)
    if (added.changed && !flags.json) this.note(`next: shoal alert test ${added.name}`)
  }
}

async function readUrl(flag: string | undefined): Promise<string | null> {
  return flag === '-' ? readSecret('URL: ') : (flag ?? null)
}
