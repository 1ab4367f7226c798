// Tests what Shoal concludes from the command lines of QEMU, as libvirt, Proxmox VE and operators write them.
import { suite } from 'uvu'
import * as assert from 'uvu/assert'
import { agentOf } from '../../../src/filesystems/guests.ts'

const test = suite('guests')
const port = 'virtserialport,chardev=qga0,name=org.qemu.guest_agent.0'

test('the agent is at the socket of its port', () => {
  const chardevs = ['socket,id=qmp,path=/run/1.qmp', 'socket,path=/run/a,,b.qga,server=on,id=qga0']
  const words = chardevs.flatMap(one => ['-chardev', one])
  assert.equal(agentOf([...words, '-device', port], false), { socket: '/run/a,b.qga' })
  assert.is(agentOf([...words, '-device', 'virtserialport,chardev=qga0,name=other'], false), null)
  assert.is(agentOf(['-chardev', 'socket,id=qga0,path=relative', '-device', port], false), null)
})

test('a UUID counts only for a process that libvirt has started', () => {
  const device = '{"driver":"virtserialport","chardev":"c0","name":"org.qemu.guest_agent.0"}'
  const words = ['-uuid', '1234', '-chardev', 'socket,id=c0,fd=30,server=on', '-device', device]
  assert.equal([agentOf(words, true), agentOf(words, false)], [{ domain: '1234' }, null])
  assert.is(agentOf(['-uuid', '1234', '-device', '{broken'], true), null)
})

test.run()
