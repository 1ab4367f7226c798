// A Node preload module that gives a daemon and its data process libfaketime. It re-executes the daemon,
// keeping its PID, and adds to the environment of the data process, which inherits hardly any. `WallClock`
// installs it.
import { native } from '../../../src/native.ts'

const faketime = {
  // The dynamic linker expands $LIB.
  LD_PRELOAD: '/usr/$LIB/faketime/libfaketimeMT.so.1',
  FAKETIME_TIMESTAMP_FILE: new URL(import.meta.url).searchParams.get('file') ?? '',
  FAKETIME_CACHE_DURATION: '1',
  // Monotonic clocks do not jump on a real machine either.
  FAKETIME_DONT_FAKE_MONOTONIC: '1',
}
if (!process.env.FAKETIME_TIMESTAMP_FILE) {
  const argv = [process.execPath, ...process.execArgv, ...process.argv.slice(1)]
  process.execve!(process.execPath, argv, { ...process.env, ...faketime })
}
const { spawnData } = native()
const entries = Object.entries(faketime).map(([name, value]) => `${name}=${value}`)
native().spawnData = (argv, env, logPath) => spawnData(argv, [...env, ...entries], logPath)
