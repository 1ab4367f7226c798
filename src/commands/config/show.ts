import { Args, Flags } from '@oclif/core'
import type { Reply } from '../../api/contract.ts'
import { ShoalCommand } from '../../cli/base-command.ts'
import { ShoalError } from '../../common/errors.ts'
import { type Column, renderTable } from '../../common/text/table.ts'

type Setting = Reply<'config.show'>['settings'][number]

function formatValue(value: Setting['value']): string {
  const isTable = typeof value === 'object' && value !== null && !Array.isArray(value)
  const items = isTable ? Object.entries(value).map(pair => pair.join('=')) : [value ?? []].flat()
  return items.join(',') || '-'
}

const columns: Column<Setting>[] = [
  { header: 'setting', value: row => row.name },
  { header: 'value', value: row => formatValue(row.value) },
  { header: 'source', value: row => row.source },
]

function describeIgnored(name: string, value: string): string {
  const level = name.replace('peer.', '')
  const remedy =
    level === 'name' ? '' : `; to move it: shoal peer set PEER --domain ${level}=${value}`
  return `warning: ${name} = "${value}" is not in force, because it applies only when a peer joins${remedy}`
}

export default class ConfigShow extends ShoalCommand {
  static override summary = 'Show the settings with which the daemon runs, and their sources'
  static override description =
    'The daemon reads /etc/shoal/shoal.toml when it starts; see shoal.toml(5). A dash stands for ' +
    'an empty value, or for a default that depends on the machine. The command also reports ' +
    'changes of the file that need a restart, and errors that would prevent one.'
  static override examples = [
    '<%= config.bin %> config show --changed',
    '<%= config.bin %> config show net --peer p2',
  ]
  static override args = {
    name: Args.string({ description: 'a setting such as net.listen, or a section such as net' }),
  }
  static override flags = {
    changed: Flags.boolean({ description: 'omit the settings that have their default' }),
  }

  async run(): Promise<void> {
    const { args, flags } = await this.parse(ConfigShow)
    const { settings: all, error } = await this.client(flags).call('config.show')
    const { name } = args
    const named = all.filter(one => name === undefined || `${one.name}.`.startsWith(`${name}.`))
    if (named.length === 0) {
      throw new ShoalError('not_found', `there is no setting ${name}`, {
        next: 'list the settings: shoal config show',
      })
    }
    const settings = named.filter(
      one => !flags.changed || one.source !== 'default' || one.next_start !== undefined,
    )
    this.print(flags.json, { settings, error }, () => renderTable(settings, columns))
    for (const one of settings) {
      if (one.ignored !== undefined) this.note(describeIgnored(one.name, one.ignored))
      if (one.next_start === undefined) continue
      this.note(`${one.name} becomes ${formatValue(one.next_start)} when the daemon is restarted`)
    }
    if (error) this.note(`warning: the daemon would not start again: ${error}`)
  }
}
