// Tests a Linux guest on a vhost-user disk (vhost-suite.ts).
import { test } from './vhost-suite.ts'

test.run()
