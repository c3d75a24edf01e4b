package failover

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
)

// bootCounter is the address of the boot sector's counter in the guest's memory.
const bootCounter = 0x7e00

// bootSector returns a program that writes a rising counter to the second sector of its disk. After
// each write it prints a dot on QEMU's debug console, or an E if the write has failed.
func bootSector() []byte {
	b := make([]byte, 512)
	copy(b, []byte{
		0x31, 0xc0, 0x8e, 0xd8, 0x8e, 0xd0, 0xbc, 0x00, 0x7c, // ds = ss = 0, sp = 7c00h
		0x66, 0xff, 0x06, 0x00, 0x7e, // again: inc dword [bootCounter]
		0xb8, 0x00, 0x43, 0xb2, 0x80, 0xbe, 0x30, 0x7c, 0xcd, 0x13, // extended write to drive 80h
		0xb0, '.', 0x73, 0x02, 0xb0, 'E', 0xe6, 0xe9, // print the result, which is in the carry flag
		0xeb, 0xe7, // jmp again
	})
	copy(b[0x30:], []byte{16, 0, 1, 0, 0x00, 0x7e, 0, 0, 1}) // one sector from bootCounter to LBA 1
	b[510], b[511] = 0x55, 0xaa
	return b
}

// bootTable returns the iSCSI Boot Firmware Table in a guest's memory, or nil.
func bootTable(memory []byte) []byte {
	for at := 512 << 10; at < 1<<20; at += 16 {
		if bytes.HasPrefix(memory[at:], []byte("iBFT")) {
			return memory[at:][:binary.LittleEndian.Uint32(memory[at+4:])]
		}
	}
	return nil
}

// TestNetworkBoot boots a machine with iPXE through the floating address, and kills the primary. The
// boot table must name the floating address, because the operating system logs in with that table.
func TestNetworkBoot(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	const qemu = "qemu-system-x86_64" // its network cards have iPXE
	testproc.Need(t, qemu)
	r := newRig(t, 3, 3)
	r.adm("target create boot --address "+floatingIP+"/24", "")
	r.adm("acl open boot --yes", "")
	r.adm("lun create root --target boot --lun 1 --size 8M --replicas 3 --block-size 512", "")
	r.iqn, r.vol = r.iqn[:len(r.iqn)-len("disks")]+"boot", "root"
	admin := r.atAddress("installer")
	if _, status := admin.do(scsi.Write(0, 1, false), bootSector(), nil); status != scsi.StatusGood {
		t.Fatalf("write the boot sector: %s", status)
	}

	dir := t.TempDir()
	console, memory := filepath.Join(dir, "console"), filepath.Join(dir, "memory")
	script := fmt.Sprintf("#!ipxe\nsanboot iscsi:%s::3260:1:%s\n", floatingIP, r.iqn)
	err := os.WriteFile(filepath.Join(dir, "boot.ipxe"), []byte(script), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	machine := r.client.Node().Start(testproc.Spec{Name: "qemu", Args: []string{qemu, "-accel", "tcg", "-nographic",
		"-machine", "pc,memory-backend=ram", "-object", "memory-backend-file,id=ram,size=64M,share=on,mem-path=" + memory,
		"-boot", "n", "-debugcon", "file:" + console, "-nic", "user,model=e1000,tftp=" + dir + ",bootfile=boot.ipxe"}})
	writes := func(when string) {
		t.Helper()
		before, _ := os.ReadFile(console) // QEMU may not have created the file yet
		r.Wait("the machine writes "+when, 3*time.Minute, func() (bool, string) {
			now, _ := os.ReadFile(console)
			if bytes.ContainsRune(now, 'E') {
				t.Fatalf("a write has failed %s", when)
			}
			return len(now) > len(before)+20, machine.Tail(20)
		})
	}
	writes("after its boot")
	read := func() []byte {
		b, err := os.ReadFile(memory)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	ip := netip.MustParseAddr(floatingIP).As16()
	table := bootTable(read())
	if !bytes.Contains(table, binary.LittleEndian.AppendUint16(ip[:], 3260)) || !bytes.Contains(table, []byte(r.iqn)) {
		t.Errorf("the boot table does not name the floating address and the target: %q", table)
	}

	r.primary().PowerCut()
	writes("after the loss of the primary")
	err = machine.Kill()
	if err != nil {
		t.Fatal(err)
	}
	sector := make([]byte, 512)
	admin.do(scsi.Read(1, 1), nil, sector)
	if stored, sent := binary.LittleEndian.Uint32(sector), binary.LittleEndian.Uint32(read()[bootCounter:]); sent-stored > 1 {
		t.Errorf("the disk has write %d, but the machine has sent write %d", stored, sent)
	}
}
