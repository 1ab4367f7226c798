// An administrator creates, changes and maintains real shares in the web console, and audits their pages.
// This kernel cannot serve NVMe, so the export of the last case is created directly, and stays disabled.
import type { Browser } from 'playwright-core'
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { before } from '../../helpers/before.ts'
import { ConsoleTab, launchBrowser, textOf } from '../../helpers/clients/console-tab.ts'
import { createVolume } from '../../helpers/cluster/api.ts'
import { propose } from '../../helpers/cluster/data-socket.ts'
import { tool } from '../../helpers/cluster/demo-cluster.ts'
import { isolate, ShareHost } from '../../helpers/shares/share-host.ts'

isolate()
const test = suite('shares in the web console')
const host = new ShareHost()
const defects: string[] = []
let browser: Browser
let tab: ConsoleTab

before(test, async () => {
  await host.up()
  browser = await launchBrowser()
  tab = await ConsoleTab.open(browser, host.demo.peer('p1').url)
  const body = { name: 'alice', role: 'admin', ttl_ms: 86_400_000 } as const
  await tab.signIn((await host.api.call('token.create', { body })).token)
})
test.after(async () => {
  await browser?.close()
  await host.down()
})

const show = (name: string) => host.api.call('share.show', { params: { name } })

async function create(Name: string, Protocol: string, Address: string): Promise<string> {
  await tab.go('Shares')
  const volume = { Size: '64MiB', Policy: 'one' }
  return tab.act('Create share', { Name, Protocol, Address, Networks: '192.0.2.0/24', ...volume })
}

test('an NFS share is created, opened to any port, checked and trimmed', async () => {
  assert.is(
    await create('docs', 'nfs', '192.0.2.50/24'),
    'shoal share create docs --nfs --address 192.0.2.50/24 --allow 192.0.2.0/24 --size 64MiB --policy one',
  )
  await tab.see('mount -t nfs4 192.0.2.50:/docs')
  await tab.button('Edit docs').click()
  await tab.dialog.getByLabel('Refuse source ports').uncheck()
  await tab.submit()
  await tab.act('Allow network for docs', { Networks: '198.51.100.0/24' })
  await tab.act('Remove 192.0.2.0/24')
  const { privileged_ports, root_squash, networks } = await show('docs')
  assert.equal([privileged_ports, root_squash, networks], [false, true, ['198.51.100.0/24']])
  await tab.act('Check docs')
  await tab.see('The file system has no errors')
  await tab.act('Trim docs')
  await tab.see('of free space was discarded')
  defects.push(...(await tab.audit('nfs-share')))
})

test('the password that the console shows opens an SMB share', async () => {
  await create('office', 'smb', '192.0.2.51/24')
  await tab.button('Set user of office').click()
  await tab.fill({ User: 'bob' })
  await tab.dialog.getByRole('button', { name: 'Set user' }).click()
  const password = await textOf(tab.dialog.locator('.secret'))
  await tab.button('Done').click()
  const path = await textOf(tab.region('SMB share').locator('.command'))
  await tool('smbclient', '-s', '/dev/null', path, '-U', `bob%${password}`, '-c', 'ls')
  defects.push(...(await tab.audit('smb-share')))
  await tab.act('Remove bob')
  await tab.act('Disable')
  const { users, state } = await show('office')
  assert.equal([users, state], [[], 'disabled'])
  await tab.go('Shares')
  defects.push(...(await tab.audit('share-list')))
})

test("a share's volume leads to the share, which is deleted without it", async () => {
  await tab.go('Volumes')
  await tab.link('office').click()
  await tab.link('SMB share').click()
  await tab.region('Users').waitFor()
  await tab.act('Delete')
  assert.equal((await host.api.call('share.list')).length, 1)
  await host.api.call('volume.show', { params: { name: 'office' } })
})

test('an NVMe export shows its paths, and its hosts can be changed', async () => {
  const { id: volume } = await createVolume(host.api, 'db0', 2 ** 24, 'one')
  await host.shoal('host create db1 --initiator nqn.2014-08.org.example:db1')
  await tab.go('Volumes')
  await tab.link('db0').click()
  const refusal = await tab.act('Export over NVMe db0', { Hosts: 'db1' }).catch(String)
  assert.match(refusal, 'No peer can serve NVMe export db0')
  await tab.button('Cancel').click()
  const { id: peer, dir } = host.demo.peer('p1')
  const protocol = {
    type: 'nvme',
    nqn: 'nqn.2026-12.dev.shoal:demo:db0:3',
    transports: ['tcp'],
    hosts: [],
  }
  const candidates = [{ peer, portal: '192.0.2.1:4420', slot: 0 }]
  const settings = { candidates, is_enabled: false, protocol }
  await propose(dir, { type: 'create_service', volume, identity: '1'.repeat(32), settings })
  await tab.go('Exports')
  await tab.link('nvme').click()
  await tab.see('nvme connect -t tcp -a 192.0.2.1 -s 4420')
  await tab.act('Allow host for db0', { Hosts: 'db1' })
  await tab.region('Peers').getByText('nvmet-tcp').waitFor()
  defects.push(...(await tab.audit('nvme-export')))
  await tab.act('Remove db1')
  assert.equal((await host.api.call('nvme.show', { params: { name: 'db0' } })).hosts, [])
  await tab.act('Unexport')
  await tab.see('No volume is exported')
})

test('the pages fit each layout, pass the audit, and raise no exception', () => {
  assert.equal([...defects, ...tab.faults], [])
})

test.run()
