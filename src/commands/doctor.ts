import { Flags } from '@oclif/core'
import type { Reply } from '../api/contract.ts'
import { type ClientValues, ShoalCommand } from '../cli/base-command.ts'
import { ShoalError } from '../common/errors.ts'
import { exitCode } from '../common/exit-code.ts'
import { runMachineChecks } from '../services/doctor/doctor.ts'
import { runIscsiHostChecks } from '../services/doctor/iscsi-host.ts'

type Checks = Reply<'doctor.show'>['checks']

export default class Doctor extends ShoalCommand {
  static override summary =
    'Check this machine, its configuration and its links for potential problems'
  static override description =
    'Checks the kernel, memory, clock, files and settings of this peer. ' +
    'It tries to start a data process, to write to the peer directory and to connect to ' +
    'the other peers, and leaves nothing changed. If no daemon is running, only the machine is checked, ' +
    'which is useful before installation. For current failures, and those that the cluster would survive, see shoal status.'
  static override examples = ['<%= config.bin %> doctor', '<%= config.bin %> doctor --exit-code']
  static override flags = {
    all: Flags.boolean({ char: 'a', description: 'also show checks that passed', default: false }),
    dir: Flags.string({
      description: 'peer directory to check if no daemon is running',
      helpValue: 'PATH',
      default: '/var/lib/shoal',
      env: 'SHOAL_DIR',
    }),
    'iscsi-host': Flags.boolean({
      description:
        'instead check whether this machine is ready to use iSCSI exports with multipath',
    }),
    'exit-code': Flags.boolean({
      char: 'x',
      description: 'exit with status 10 if there is a warning or an error',
    }),
  }

  async run(): Promise<void> {
    const { flags } = await this.parse(Doctor)
    const checks = flags['iscsi-host'] ? runIscsiHostChecks() : await this.#checks(flags)
    this.print(flags.json, { checks }, () => formatChecks(checks, flags.all))
    const hasProblem = checks.some(check => check.result === 'warn' || check.result === 'error')
    if (flags['exit-code'] && hasProblem) process.exitCode = exitCode.degraded
  }

  async #checks(flags: ClientValues & { dir: string }): Promise<Checks> {
    const api = this.client(flags)
    try {
      return (await api.call('doctor.show')).checks
    } catch (thrown) {
      const isUnreachable = thrown instanceof ShoalError && thrown.exit === exitCode.unreachable
      if (!isUnreachable || !api.isLocal) throw thrown
      return runMachineChecks(flags.dir)
    }
  }
}

function formatChecks(checks: Checks, showAll: boolean): string {
  const shown = checks.filter(check => showAll || check.result !== 'ok')
  const passed = checks.filter(check => check.result === 'ok').length
  const width = Math.max(0, ...shown.map(check => check.name.length))
  const lines = shown.flatMap(({ name, result, message, next }) => [
    `${result.padEnd(5)}  ${name.padEnd(width)}  ${message}`,
    ...(next === null ? [] : [`${' '.repeat(9 + width)}next: ${next}`]),
  ])
  return [...lines, `${passed} of ${checks.length} checks passed`].join('\n')
}
