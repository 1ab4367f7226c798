// Loaded first by a process whose wall clock a test sets: starts it anew, as the same process, with
// libfaketime. The data process is given no environment by control, but the options of Node.
const file = new URL(import.meta.url).searchParams.get('file')
if (file && !process.env.FAKETIME_TIMESTAMP_FILE) {
  const argv = [process.execPath, ...process.execArgv, ...process.argv.slice(1)]
  process.execve!(process.execPath, argv, {
    ...process.env,
    // The linker knows what $LIB is.
    LD_PRELOAD: '/usr/$LIB/faketime/libfaketimeMT.so.1',
    FAKETIME_TIMESTAMP_FILE: file,
    FAKETIME_CACHE_DURATION: '1',
    // Clocks that never jump are left alone, as on a real machine.
    FAKETIME_DONT_FAKE_MONOTONIC: '1',
  })
}
