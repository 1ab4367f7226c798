// A UEFI program that fills sectors 8192 and 8193 of its boot disk with the byte 0x5a, and turns the
// machine off. test/e2e/iscsi/firmware.long.test.ts runs it. It addresses the firmware's tables by the
// positions of their 64-bit members (UEFI 2.10, sections 4.3, 4.4, 9.1 and 13.9).
#define EFIAPI __attribute__((ms_abi))

typedef unsigned long Word;
typedef Word *Table;
typedef EFIAPI Word (*Call)(Word, Word, Word, Word, Word);

enum { BOOT_SERVICES = 12, HANDLE_PROTOCOL = 19, STALL = 31 };
enum { DEVICE_HANDLE = 3, MEDIA = 1, WRITE_BLOCKS = 4 };

static Table protocol(Table services, Word handle, Word guid_low, Word guid_high) {
  Word guid[2] = {guid_low, guid_high};
  Table found = 0;
  ((Call)services[HANDLE_PROTOCOL])(handle, (Word)guid, (Word)&found, 0, 0);
  return found;
}

EFIAPI void start(Word image, Table system) {
  Table services = (Table)system[BOOT_SERVICES];
  Table loaded = protocol(services, image, 0x11d295625b1b31a1, 0x3b7269c9a0003f8e);
  Table disk = protocol(services, loaded[DEVICE_HANDLE], 0x11d26459964e5b21, 0x3b7269c9a000398e);
  Word media_id = *(unsigned *)disk[MEDIA];
  unsigned char sector[512] __attribute__((aligned(16)));
  for (int at = 0; at < 512; at++) sector[at] = 0x5a;

  ((Call)disk[WRITE_BLOCKS])((Word)disk, media_id, 8192, sizeof sector, (Word)sector);
  // The session is no longer fresh after this pause.
  ((Call)services[STALL])(3000000, 0, 0, 0, 0);
  ((Call)disk[WRITE_BLOCKS])((Word)disk, media_id, 8193, sizeof sector, (Word)sector);

  // The ACPI control register of QEMU's machine q35.
  for (;;) __asm__ volatile("outw %w0, %w1" : : "a"(0x2000), "d"(0x604));
}
