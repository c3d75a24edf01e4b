package gfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/google/uuid"

	"github.com/blockhouse-san/blockhouse/gfs/mkfs"
	"github.com/blockhouse-san/blockhouse/gfs/ondisk"
	"github.com/blockhouse-san/blockhouse/gfs/tool"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// Exit statuses of tunegfs2, from sysexits(3).
const (
	exUsage   = 64
	exDataErr = 65
	exIOErr   = 74
)

const tuneUsage = "Usage: tunegfs2 [-hlV] [-L <label>] [-U <UUID>] [-o <mount options>] [-r <version>] <device>\n"

func (a *App) tunegfs2(ctx context.Context, name string, args []string) int {
	fail := func(rc int, format string, x ...any) int {
		fmt.Fprintf(a.Err, format+"\n", x...)
		return rc
	}
	opts, err := parseOptions(name, "hL:U:lo:Vr:", args)
	if err != nil {
		fmt.Fprint(a.Out, tuneUsage)
		return fail(exUsage, "%v", err)
	}
	var list bool
	var dev string
	var t tuning
	for _, o := range opts {
		switch o.Short {
		case 'h':
			fmt.Fprint(a.Out, tuneUsage)
			return 0
		case 'V':
			fmt.Fprintf(a.Out, "%s %s\n", name, version.String())
			return 0
		case 'l':
			list = true
		case 'L':
			t.label, t.setLabel = o.Arg, true
		case 'U':
			t.uuidText, t.setUUID = o.Arg, true
		case 'r':
			t.format, t.setFormat = o.Arg, true
		case 'o':
			for _, kv := range strings.Split(o.Arg, ",") {
				k, v, _ := strings.Cut(kv, "=")
				switch k {
				case "lockproto":
					t.proto, t.setProto = v, true
				case "locktable":
					t.table, t.setTable = v, true
				default:
					return fail(exDataErr, "Invalid option '%s': "+
						"only lockproto=NAME and locktable=CLUSTER:FSNAME can be stored in the superblock", k)
				}
			}
		case 0:
			if dev != "" {
				fmt.Fprint(a.Out, tuneUsage)
				return fail(exUsage, "Incorrect number of arguments")
			}
			dev = o.Arg
		}
	}
	if dev == "" {
		fmt.Fprint(a.Out, tuneUsage)
		return fail(exUsage, "Incorrect number of arguments")
	}
	change := t != tuning{}
	d, err := a.open(ctx, dev, change)
	if err != nil {
		var pe *os.PathError
		if errors.As(err, &pe) {
			return fail(exIOErr, "Unable to open device %s", pathText(dev, err))
		}
		return fail(exIOErr, "Unable to open device %s: %v", dev, err)
	}
	rc := func() int {
		sb, err := tool.ReadSuper(d)
		if err != nil {
			return fail(exIOErr, "%v", err)
		}
		if change {
			err := tool.EditSuper(d, t.edit)
			if err != nil {
				return fail(exDataErr, "%v", err)
			}
			if sb, err = tool.ReadSuper(d); err != nil {
				return fail(exIOErr, "%v", err)
			}
		}
		if list {
			a.printSuper(sb)
		}
		return 0
	}()
	if err := d.Close(); err != nil && rc == 0 {
		return fail(exIOErr, "close %s: %v", dev, err)
	}
	return rc
}

// tuning holds the requested superblock changes.
type tuning struct {
	setLabel, setUUID, setProto, setTable, setFormat bool
	label, uuidText, proto, table, format            string
}

func (t *tuning) edit(sb *ondisk.Superblock) error {
	if t.setProto {
		if t.proto != "lock_dlm" && t.proto != "lock_nolock" {
			return fmt.Errorf("Invalid lock protocol: %s", t.proto)
		}
		if err := tool.SetName(&sb.LockProto, t.proto); err != nil {
			return err
		}
	}
	for _, x := range []struct {
		set  bool
		text string
	}{{t.setTable, t.table}, {t.setLabel, t.label}} {
		if !x.set {
			continue
		}
		if len(x.text) >= ondisk.LockNameLen {
			return errors.New("Invalid lock table: too long")
		}
		// A single-node filesystem may have any label.
		if ondisk.CString(sb.LockProto[:]) == "lock_dlm" || strings.Contains(x.text, ":") {
			if err := mkfs.CheckLockTable(x.text); err != nil {
				return err
			}
		}
		if err := tool.SetName(&sb.LockTable, x.text); err != nil {
			return err
		}
	}
	if t.setUUID {
		u, err := uuid.Parse(t.uuidText)
		if err != nil || len(t.uuidText) != 36 {
			return fmt.Errorf("Invalid UUID '%s': use a UUID such as 1b4e28ba-2fa1-11d2-883f-b9a761bde3fb", t.uuidText)
		}
		sb.UUID = [16]byte(u)
	}
	if t.setFormat {
		n, err := strconv.ParseUint(t.format, 10, 32)
		switch {
		case err != nil || n != ondisk.Format1801 && n != ondisk.Format1802:
			return fmt.Errorf("Invalid format option '%s'", t.format)
		case uint32(n) < sb.FSFormat:
			return errors.New("Regressing the filesystem format is not supported")
		}
		sb.FSFormat = uint32(n)
	}
	return nil
}

func (a *App) printSuper(sb ondisk.Superblock) {
	fmt.Fprintf(a.Out, "File system volume name: %s\n", printable.Line(ondisk.CString(sb.LockTable[:])))
	fmt.Fprintf(a.Out, "File system UUID: %s\n", ondisk.FormatUUID(sb.UUID))
	fmt.Fprintf(a.Out, "File system magic number: 0x%x\n", sb.Magic)
	fmt.Fprintf(a.Out, "File system format version: %d\n", sb.FSFormat)
	fmt.Fprintf(a.Out, "Block size: %d\n", sb.BlockSize)
	fmt.Fprintf(a.Out, "Block shift: %d\n", sb.BlockShift)
	fmt.Fprintf(a.Out, "Root inode: %d\n", sb.Root.Addr)
	if sb.FSFormat == ondisk.Format1802 { // the original shows it for its newest format only
		fmt.Fprintf(a.Out, "Master inode: %d\n", sb.Master.Addr)
	}
	fmt.Fprintf(a.Out, "Lock protocol: %s\n", printable.Line(ondisk.CString(sb.LockProto[:])))
	fmt.Fprintf(a.Out, "Lock table: %s\n", printable.Line(ondisk.CString(sb.LockTable[:])))
}
