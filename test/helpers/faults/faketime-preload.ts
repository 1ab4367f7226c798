// A Node preload module that re-executes the process with libfaketime, keeping its PID. A preload
// is needed because the data process inherits Node's options from the control process, but not its
// environment. `WallClock` installs it.
const file = new URL(import.meta.url).searchParams.get('file')
if (file && !process.env.FAKETIME_TIMESTAMP_FILE) {
  const argv = [process.execPath, ...process.execArgv, ...process.argv.slice(1)]
  process.execve!(process.execPath, argv, {
    ...process.env,
    // The dynamic linker expands $LIB.
    LD_PRELOAD: '/usr/$LIB/faketime/libfaketimeMT.so.1',
    FAKETIME_TIMESTAMP_FILE: file,
    FAKETIME_CACHE_DURATION: '1',
    // Monotonic clocks do not jump on a real machine either.
    FAKETIME_DONT_FAKE_MONOTONIC: '1',
  })
}
