# A boot sector that fills sector 1 of its disk with the byte 0x5a through the BIOS. It turns the
# machine off if that succeeds, and resets it otherwise. test/e2e/iscsi/firmware.long.test.ts runs it.
        .code16
        xor     %ax, %ax
        mov     %ax, %es
        mov     $0x8000, %di
        mov     $512, %cx
        mov     $0x5a, %al
        cld
        rep stosb

        # Write one sector from ES:BX to cylinder 0, head 0, sector 2 of the boot drive in DL.
        mov     $0x0301, %ax
        mov     $0x8000, %bx
        mov     $0x0002, %cx
        xor     %dh, %dh
        int     $0x13
        jc      reset

        # The ACPI control register of QEMU's machine q35.
        mov     $0x604, %dx
        mov     $0x2000, %ax
        out     %ax, %dx
halt:   hlt
        jmp     halt

reset:  mov     $0xcf9, %dx
        mov     $6, %al
        out     %al, %dx
        jmp     halt

        .org    510
        .byte   0x55, 0xaa
