// PostgreSQL, an NFS share and an SMB share fail over between two guests with systemd, on ublk devices.
import { requireGuest } from '../guest.ts'
import { failoverSuite } from './failover.ts'

requireGuest()
failoverSuite('ublk').run()
