package gfs

import (
	"context"
	"os"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/block"
	"github.com/blockhouse-san/blockhouse/gfs/disk"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/shareddisk/diskclaim"
	"github.com/blockhouse-san/blockhouse/internal/system/openiscsi"
	"github.com/blockhouse-san/blockhouse/multipath"
)

// defaultOpeners returns the openers for targets other than files and block devices.
func defaultOpeners() map[string]Opener {
	return map[string]Opener{"iscsi": openISCSI}
}

// isidPath distinguishes these sessions from those of a kernel initiator with the same name. With
// the same ISID, a new session would replace the existing one (RFC 7143 §6.3.5).
const isidPath = 0x6673

func openISCSI(ctx context.Context, target string, _ bool) (disk.Device, error) {
	target, err := withSecret(target)
	if err != nil {
		return nil, err
	}
	d, err := multipath.OpenURL(ctx, target,
		multipath.Options{Session: initiator.Config{InitiatorName: initiatorName(), Path: isidPath}})
	if err != nil {
		return nil, err
	}
	// After an interrupt, the command still has to flush, and to allow mounts again.
	grace, cancel := context.WithCancel(context.WithoutCancel(ctx))
	context.AfterFunc(ctx, func() { time.AfterFunc(interruptGrace, cancel) })
	return &identifiedLUN{disk.FromBlock(grace, d), wwidOf(ctx, d), vendorOf(ctx, d)}, nil
}

// interruptGrace is how long the I/O to a LUN continues after an interrupt.
const interruptGrace = 3 * time.Second

// identifiedLUN is a LUN with its WWID and its vendor, which are empty if they are unknown.
type identifiedLUN struct {
	disk.Device
	wwid, vendor string
}

func vendorOf(ctx context.Context, d block.Device) string {
	switch d := d.(type) {
	case *multipath.Device:
		return d.Vendor()
	case *initiator.Device:
		if inquiry, err := d.Inquiry(ctx); err == nil {
			return strings.TrimSpace(inquiry.Vendor)
		}
	}
	return ""
}

func wwidOf(ctx context.Context, d block.Device) string {
	switch d := d.(type) {
	case *multipath.Device:
		return diskclaim.WWID(d.ID())
	case *initiator.Device:
		designators, _ := d.Identify(ctx) // without a WWID, the filesystem's UUID identifies the disk
		return diskclaim.WWID(multipath.Designator(designators))
	}
	return ""
}

// initiatorName returns this host's initiator name, so that access lists need no second entry. It
// tries BLOCKHOUSE_INITIATOR_NAME, then open-iscsi's file, and finally derives a name from the host
// name.
func initiatorName() string {
	if n := os.Getenv("BLOCKHOUSE_INITIATOR_NAME"); n != "" {
		return n
	}
	if n, err := openiscsi.InitiatorName(openiscsi.Dir); err == nil {
		return n
	}
	host, err := os.Hostname()
	if err != nil || host == "" {
		host = "localhost"
	}
	return "iqn.2026-11.io.blockhouse:" + strings.ToLower(host)
}
