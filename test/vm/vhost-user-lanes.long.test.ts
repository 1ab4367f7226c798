// Repeats the tests of a vhost-user guest while its volume is divided into lanes and joined three times a
// second. The lanes then copy the data from and to the guest's memory.
import { envName } from '../../src/common/config.ts'
import { test } from './vhost-suite.ts'

Object.assign(process.env, {
  [envName('data.io_threads')]: '3',
  [envName('data.lanes')]: '4',
  SHOAL_FORCE_LANES: 'changing',
})
test.run()
