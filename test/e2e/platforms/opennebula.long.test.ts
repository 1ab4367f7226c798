// Calls the installed OpenNebula scripts with the arguments and in the order of OpenNebula 7. It needs none
// of OpenNebula's code, which test/e2e/manual/opennebula.long.test.ts runs.
import { cpSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { suite } from 'uvu'
import { addScenario, remotes, script, tools } from '../../helpers/scenarios/opennebula.ts'

const test = suite('OpenNebula')

addScenario(test, {
  systems: ['qcow2'],
  reportsFailedMigrations: true,
  async start() {
    for (const dir of ['tm', 'etc']) mkdirSync(join(remotes, dir), { recursive: true })
    cpSync(join(tools, 'downloader.sh'), join(remotes, 'datastore/downloader.sh'))
  },
  stop: () => undefined,
  datastore: (name, xml) => script(`datastore/shoal/${name}`, xml, ['1']),
  transfer: (name, args) => script(`tm/shoal/${name}`, '', args),
  migrate: (system, name, xml, args) => script(`tm/shoal/${name}`, xml, [...args, system]),
})

test.run()
