// Upgrades release 1.1 under an NFS share, an SMB share and an NVMe export that are in use.
import { testServicesUpgrade } from './services.ts'

testServicesUpgrade('1.1')
