package e2e

import (
	"bytes"
	"errors"
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testlvm"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

// TestLVM2ExtendsALUN checks that lvm2 on any host can extend a logical volume that backs a LUN,
// and that initiators see the new size. Other lvm2 operations on that volume are refused.
func TestLVM2ExtendsALUN(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestSharedLogicalVolumeAsLUN
	t.Parallel()
	s, dev := newSharedLUN(t)
	n1 := s.c.Nodes[0]
	for i := range 2 {
		s.must(i, "lvm", "enable")
	}
	s.hosts[0].Run("vgcreate", "--shared", "-s", "1M", "vg0", dev)
	s.hosts[1].Run("vgchange", "--lockstart", "vg0")
	s.hosts[0].Run(testlvm.Create("vg0", "data", "4M")...)
	s.iqn = n1.OpenTarget(t.Context(), "disks")
	s.must(0, "lun", "create", "db", "--target", "disks", "--store", "lvm:vg0/data")
	s.served(0, n1.Name)
	d := s.open()

	page := make([]byte, 4096)
	for i, size := range []int64{8, 12} {
		s.hosts[i].Run([]string{"lvextend", "lvresize"}[i], "--driverloaded", "n", "-L", []string{"8M", "+4M"}[i], "vg0/data")
		s.c.Wait(fmt.Sprintf("the host sees %d MiB", size), 60*time.Second, func() (bool, string) {
			n := d.Info().Size
			return n == size<<20, fmt.Sprint(n, cluster.JSON(s.volume(0)))
		})
		if err := d.WriteAt(t.Context(), page, size<<20-4096, block.FUA); err != nil {
			t.Errorf("its new end: %v", err)
		}
	}
	for _, args := range [][]string{{"lvreduce", "--driverloaded", "n", "-f", "-L", "4M", "vg0/data"},
		{"lvremove", "--driverloaded", "n", "-f", "vg0/data"}} {
		s.hosts[1].Wants(false, "LV locked by other host: vg0/data", args...)
	}
	if v := s.volume(0); v.Size != 12<<20 {
		t.Errorf("in the end it has %d bytes", v.Size)
	}
}

// TestALocalLUNBecomesShared checks that the manual's procedure for converting a local LUN into one
// that fails over keeps the data. The volume group cannot be converted to a shared one while the
// LUN exists.
func TestALocalLUNBecomesShared(t *testing.T) {
	testproc.Tier(t, testproc.Soak) // the lower tiers have TestSharedLogicalVolumeAsLUN
	t.Parallel()
	s, dev := newSharedLUN(t)
	for i := range 2 {
		s.must(i, "lvm", "enable")
	}
	s.hosts[0].Run("vgcreate", "-s", "1M", "vg0", dev)
	s.hosts[0].Run(testlvm.Create("vg0", "data", "4M")...)
	s.iqn = s.c.Nodes[0].OpenTarget(t.Context(), "disks")
	create := []string{"lun", "create", "db", "--target", "disks", "--lun", "1", "--store", "lvm:vg0/data"}
	servedAlone := func() {
		s.c.Wait("the local volume is served", 60*time.Second, func() (bool, string) {
			v := s.volume(0)
			return strings.Contains(v.Cause, "not redundant"), cluster.JSON(v)
		})
	}
	s.must(0, create...)
	servedAlone()
	written, read := bytes.Repeat([]byte("kept"), 1024), make([]byte, 4096)
	d := s.open()
	if err := errors.Join(d.WriteAt(t.Context(), written, 0, block.FUA), d.Close()); err != nil {
		t.Fatal(err)
	}

	// The LUN stops while lvm2 has exported its group, and returns afterwards.
	s.hosts[0].Run("vgexport", "--driverloaded", "n", "vg0")
	s.c.Wait("the LUN has stopped", 60*time.Second, func() (bool, string) {
		v := s.volume(0)
		return strings.Contains(v.Cause, "exported"), cluster.JSON(v)
	})
	s.hosts[0].Run("vgimport", "--driverloaded", "n", "vg0")
	servedAlone()
	d = s.open()
	if err := errors.Join(d.WriteAt(t.Context(), written, 4096, block.FUA), d.Close()); err != nil {
		t.Fatal(err)
	}

	share := []string{"vgchange", "--driverloaded", "n", "--locktype", "dlm", "vg0"}
	s.hosts[1].Wants(false, "VG vg0 init failed", share...)
	s.must(0, "lun", "delete", "--yes", "disks", "1")
	s.must(0, "volume", "delete", "--yes", "--now", "db")
	s.c.Wait("the group can be shared", 60*time.Second, func() (bool, string) {
		out, err := s.hosts[0].Try(share...)
		return err == nil, out
	})
	s.must(0, create...)
	s.served(0, s.c.Nodes[0].Name)
	s.must(0, "volume", "handover", "db", "--to", s.c.Nodes[1].Name)
	s.served(0, s.c.Nodes[1].Name)
	if err := s.open().ReadAt(t.Context(), read, 0); err != nil || !bytes.Equal(read, written) {
		t.Errorf("the data is not kept: %v", err)
	}
	names, _ := exec.Command("ps", "-o", "comm=", "--ppid", fmt.Sprint(s.c.Nodes[0].Proc().PID())).Output()
	if !strings.Contains(string(names), "lvmlockd") {
		t.Errorf("LVM-activate would not find a process lvmlockd among %s", names)
	}
}
