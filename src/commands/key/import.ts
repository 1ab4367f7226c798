import { Args } from '@oclif/core'
import { ShoalCommand } from '../../cli/base-command.ts'
import { readRecoveryFile } from '../../cli/recovery-file.ts'

export default class KeyImport extends ShoalCommand {
  static override summary = 'Give this peer the cluster key from a recovery file'
  static override description =
    'Peers normally get the key from each other. Import it if no running peer has it, which shoal ' +
    'status reports as key_missing. The other peers then get it from this one.'
  static override examples = ['<%= config.bin %> key import /root/shoal.key']
  static override args = { file: Args.string({ required: true, description: 'the recovery file' }) }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(KeyImport)
    const body = { key: await readRecoveryFile(args.file) }
    const imported = await this.client(flags).call('key.import', { body })
    this.print(flags.json, imported, () => `this peer has the cluster key ${imported.id}`)
  }
}
