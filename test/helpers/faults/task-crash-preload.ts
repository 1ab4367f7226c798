// A Node preload module that crashes a peer within a task. While the peer's directory has the file
// `crash-after`, the control process counts its commits that read or write the record of a task. It dies when
// it has sent as many as the file says, and so never learns the result of the last. If the file ends in
// `all`, the data process dies too.

import { existsSync, readFileSync, rmSync } from 'node:fs'
import { Socket } from 'node:net'

const orderFile = 'crash-after'
const { write } = Socket.prototype
let commits = 0

function crash(isWhole: boolean): void {
  rmSync(orderFile)
  // The data process gets the time to commit the proposal.
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200)
  if (isWhole) process.kill(Number.parseInt(readFileSync('run/data.pid', 'utf8'), 10), 'SIGKILL')
  process.kill(process.pid, 'SIGKILL')
}

if (process.argv.includes('daemon')) {
  Socket.prototype.write = function (this: Socket, ...args: Parameters<Socket['write']>) {
    const result = write.apply(this, args)
    const text = String(args[0].length < 2 ** 16 ? Buffer.from(args[0]) : '')
    if (!text.includes('"propose"') || !/["/]task\//.test(text)) return result
    commits = existsSync(orderFile) ? commits + 1 : 0
    const order = commits > 0 ? readFileSync(orderFile, 'utf8') : ''
    if (commits >= Number.parseInt(order, 10)) crash(order.endsWith('all'))
    return result
  } as Socket['write']
}
