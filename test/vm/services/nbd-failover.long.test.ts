// PostgreSQL fails over between two guests with Debian 12's default kernel, which has nbd but no ublk.
import { requireGuest } from '../guest.ts'
import { failoverSuite } from './failover.ts'

requireGuest()
process.env.SHOAL_VM_SERIES = '6.1'
failoverSuite('nbd').run()
