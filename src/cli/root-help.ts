// The text of `shoal --help`. It begins with the commands of daily use and groups the others by
// subject, where oclif would list all of them alphabetically.
import type { Config } from '@oclif/core'

const daily = [
  ...['status', 'df', 'top', 'volume:list', 'volume:create', 'volume:resize'],
  ...['mount', 'umount', 'attach', 'detach', 'snapshot:create'],
]

/** The first words of commands, by subject. A word that is not listed appears under `otherTitle`. */
const groups: Record<string, string[]> = {
  'VOLUMES AND ACCESS': ['volume', 'device', 'export', 'host', 'share', 'service', 'project'],
  'DATA PROTECTION': ['snapshot', 'schedule', 'backup', 'mirror', 'remote', 'key', 'rescue'],
  'CLUSTER AND HARDWARE': ['cluster', 'peer', 'disk', 'cache', 'policy', 'task', 'placement'],
  DIAGNOSIS: ['doctor', 'alert', 'event', 'history', 'bench', 'qualify', 'support-bundle'],
}
const otherTitle = 'SETUP AND AUTOMATION'
const hooks = ['csi', 'fence-agent', 'libvirt-hook', 'lxc-hook', 'opennebula-driver']

/** Returns the help, without a final newline. */
export function renderRootHelp(config: Config): string {
  const visible = config.commands.filter(command => !command.hidden)
  const placed = [...daily, ...Object.values(groups).flat(), ...hooks]
  const words = [...new Set(visible.map(command => command.id.split(':')[0]!))].sort()
  const sections = Object.entries({
    'DAILY COMMANDS': daily,
    ...groups,
    [otherTitle]: words.filter(word => !placed.includes(word)),
    'CALLED BY OTHER PROGRAMS': hooks,
  })
  const width = Math.max(...placed.concat(words).map(id => id.length))
  const row = (id: string) => {
    const text = visible.find(one => one.id === id)?.summary ?? config.findTopic(id)?.description
    return text ? [`  ${id.replace(':', ' ').padEnd(width)}  ${text}`] : []
  }
  return [
    config.pjson.description,
    `USAGE\n  $ ${config.bin} COMMAND [FLAGS]`,
    ...sections.map(([title, ids]) => [title, ...ids.flatMap(row)].join('\n')),
    'Add --help to any command for its details. To try Shoal on one machine: shoal demo up',
  ].join('\n\n')
}
