import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { Args } from '@oclif/core'
import { jsonFlag, PrintingCommand } from '../cli/base-command.ts'
import { packageRoot } from '../common/version.ts'

export default class Completion extends PrintingCommand {
  static override summary = 'Print the completion script for a shell'
  static override description =
    'The script completes commands, flags, and the names of objects such as volumes, peers and backups. The ' +
    'Debian package installs it for all three shells.'
  static override examples = ['source <(<%= config.bin %> completion bash)']
  static override baseFlags = { json: jsonFlag }
  static override args = {
    shell: Args.string({ required: true, description: 'shell', options: ['bash', 'zsh', 'fish'] }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(Completion)
    const path = join(packageRoot, 'packaging/completion', `shoal.${args.shell}`)
    const script = readFileSync(path, 'utf8')
    this.print(flags.json, { script }, () => script.trimEnd())
  }
}
