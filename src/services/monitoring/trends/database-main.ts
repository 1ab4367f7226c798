// The entry point of the thread that owns the database of the trends. It runs the calls of `TrendStore`
// one by one.
import { parentPort, workerData } from 'node:worker_threads'
import { deleteDatabase, TrendDatabase, type TrendFiles } from './database.ts'

/** The call of a method of the database that belongs to the cluster `clusterId`. */
export interface DatabaseCall {
  clusterId: string
  method: keyof TrendDatabase
  args: unknown[]
}

/** The reply to a call. Replies have the order of the calls. */
export type DatabaseReply = { result: unknown } | { error: string }

/** The primary result codes SQLITE_CORRUPT and SQLITE_NOTADB. */
const damageCodes = [11, 26]
const files: TrendFiles = workerData
let open: { clusterId: string; database: TrendDatabase } | undefined

function close(): void {
  const database = open?.database
  open = undefined
  database?.close()
}

function run({ clusterId, method, args }: DatabaseCall): unknown {
  if (method === 'close' || open?.clusterId !== clusterId) close()
  if (method === 'close') return
  open ??= { clusterId, database: new TrendDatabase(files, clusterId) }
  return Reflect.apply(open.database[method], open.database, args)
}

/** A damaged database is begun again. The other recorders then supply its past. */
function runOrBeginAgain(call: DatabaseCall): unknown {
  try {
    return run(call)
  } catch (thrown) {
    if (!damageCodes.includes((thrown as { errcode: number }).errcode & 0xff)) throw thrown
    close()
    deleteDatabase(files.path)
    return run(call)
  }
}

parentPort!.on('message', (call: DatabaseCall) => {
  let reply: DatabaseReply
  try {
    reply = { result: runOrBeginAgain(call) }
  } catch (thrown) {
    reply = { error: (thrown as Error).message }
  }
  parentPort!.postMessage(reply)
})
