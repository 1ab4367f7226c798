// Upgrades release 1.0 under an NFS share, an SMB share and an NVMe export that are in use.
import { testServicesUpgrade } from './services.ts'

testServicesUpgrade('1.0')
