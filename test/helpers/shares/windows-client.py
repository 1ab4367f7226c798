"""Sends the requests by which Windows differs from Linux, through Samba's client library.

Usage: windows-client.py HOST SHARE USER%PASSWORD ACTION PATH [TEXT]
"""
import sys

from samba import credentials
from samba.dcerpc import security
from samba.samba3 import libsmb_samba_internal as libsmb
from samba.samba3 import param

host, share, user, action, path, *text = sys.argv[1:]
settings = param.get_context()
settings.load("/dev/null")
login = credentials.Credentials()
login.guess(settings)
login.parse_string(user)
connection = libsmb.Conn(host, share, settings, login)
rights = {
    "execute": security.SEC_FILE_EXECUTE | security.SEC_FILE_READ_DATA,
    "full-access": security.SEC_RIGHTS_FILE_ALL,
}
if action == "write":
    connection.savefile(path, text[0].encode())
elif action == "read":
    sys.stdout.write(connection.loadfile(path).decode())
elif action == "deny-all":
    handle = connection.create(path, DesiredAccess=security.SEC_STD_WRITE_DAC)
    denial = security.descriptor.from_sddl("D:P(D;;0x1f01ff;;;WD)", security.dom_sid("S-1-5-21"))
    connection.set_sd(handle, denial, security.SECINFO_DACL)
else:
    connection.close(connection.create(path, DesiredAccess=rights[action]))
