// Package kernelstate inspects the cluster-related state in this node's kernel: mounted
// filesystems, and anything that an earlier incarnation of the node has left behind.
package kernelstate

import (
	"fmt"
	"os"
	"path/filepath"
	"sort"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Proof is the result of checking that nothing from this node's previous incarnation is left in the
// kernel (SAFETY §3): no lockspace, no gfs2 mount, no iSCSI session to one of the cluster's
// targets, and no multipath map or open disk for a Blockhouse LUN.
//
// Found lists the leftovers, one line each. If it is empty, the node is clean.
type Proof struct {
	Checked []string `json:"checked"`
	Found   []string `json:"found"`
}

// Clean returns a description of what was verified, or "" if the node was not proved clean.
func (p *Proof) Clean() string {
	if len(p.Found) > 0 || len(p.Checked) == 0 {
		return ""
	}
	return "verified clean: no " + strings.Join(p.Checked, ", no ")
}

// VerifyKernelClean checks the kernel state under root, which is "/" except in tests. The set names
// contains the cluster's targets and imported WWIDs. An unreadable file is an error, because state that cannot be
// inspected is not proved clean.
func VerifyKernelClean(root string, names map[string]bool) (Proof, error) {
	var p Proof
	for _, c := range []struct {
		name string
		fn   func(string, map[string]bool) ([]string, error)
	}{
		{"DLM lockspaces", lockspaces},
		{"GFS2 mounts", gfsMounts},
		{"iSCSI sessions", kernelSessions},
		{"Blockhouse disks", leftoverDisks},
	} {
		found, err := c.fn(root, names)
		if err != nil {
			return p, fmt.Errorf("verify that no %s remain: %w", c.name, err)
		}
		p.Checked = append(p.Checked, c.name)
		p.Found = append(p.Found, found...)
	}
	sort.Strings(p.Found)
	return p, nil
}

func lockspaces(root string, _ map[string]bool) ([]string, error) {
	es, err := os.ReadDir(filepath.Join(root, "sys/kernel/dlm"))
	if os.IsNotExist(err) {
		return nil, nil // the module is not loaded
	}
	if err != nil {
		return nil, err
	}
	var out []string
	for _, e := range es {
		if e.IsDir() {
			out = append(out, "DLM lockspace "+e.Name()+" is active: unmount its filesystem")
		}
	}
	return out, nil
}

func gfsMounts(root string, _ map[string]bool) ([]string, error) {
	b, err := os.ReadFile(filepath.Join(root, "proc/self/mounts"))
	if err != nil {
		return nil, err
	}
	var out []string
	for l := range strings.Lines(string(b)) {
		f := strings.Fields(l)
		if len(f) >= 4 && f[2] == "gfs2" && !strings.Contains(f[3], "lockproto=lock_nolock") {
			out = append(out, "GFS2 is mounted on "+f[1]+": unmount it")
		}
	}
	return out, nil
}

func kernelSessions(root string, iqns map[string]bool) ([]string, error) {
	names, err := filepath.Glob(filepath.Join(root, "sys/class/iscsi_session/session*/targetname"))
	if err != nil {
		return nil, err
	}
	var out []string
	for _, n := range names {
		b, err := os.ReadFile(n)
		if os.IsNotExist(err) {
			continue // logged out meanwhile
		}
		if err != nil {
			return nil, err
		}
		if iqn := strings.TrimSpace(string(b)); iqns[iqn] {
			out = append(out, "iSCSI session to "+iqn+" is open: run "+advice.Shell("iscsiadm -m node -T %s -u", iqn))
		}
	}
	return out, nil
}

// leftoverDisks finds SCSI disks with the Blockhouse vendor ID, and the device-mapper maps on top
// of them. Maps matter because a multipath map keeps the queued writes of a session that no longer
// exists.
func leftoverDisks(root string, wwids map[string]bool) ([]string, error) {
	blocks := filepath.Join(root, "sys/block")
	es, err := os.ReadDir(blocks)
	if os.IsNotExist(err) {
		return nil, nil // no block layer in this container
	}
	if err != nil {
		return nil, err
	}
	ours := map[string]bool{}
	for _, e := range es {
		if isBlockhouse(filepath.Join(blocks, e.Name(), "device/vendor")) {
			ours[e.Name()] = true
		}
	}
	var out []string
	for _, e := range es {
		switch {
		case ours[e.Name()]:
			out = append(out, "disk /dev/"+e.Name()+" is a Blockhouse LUN: log out of its target")
		case strings.HasPrefix(e.Name(), "dm-"):
			slaves, err := os.ReadDir(filepath.Join(blocks, e.Name(), "slaves"))
			if err != nil && !os.IsNotExist(err) {
				return nil, err
			}
			uuid, _ := os.ReadFile(filepath.Join(blocks, e.Name(), "dm/uuid"))
			mpath := strings.HasPrefix(string(uuid), "mpath-")
			for _, s := range slaves {
				if ours[s.Name()] {
					out = append(out, "device-mapper device /dev/"+e.Name()+" uses the Blockhouse LUN /dev/"+s.Name()+
						": remove it with multipath -f")
					mpath = false
				}
			}
			// A multipath map without paths queues writes until a path returns. No disk is left to
			// query, so the map is recognized by the WWID in its UUID.
			wwid := strings.TrimPrefix(strings.TrimSpace(string(uuid)), "mpath-")
			if mpath && len(slaves) == 0 && (strings.Contains(string(uuid), naaPrefix) || wwids[wwid]) {
				out = append(out, "multipath map /dev/"+e.Name()+" has no paths and may hold queued writes: "+
					"remove it with multipath -f")
			}
		}
	}
	return out, nil
}

// naaPrefix is the start of the multipath UUID of a generated identity: designator type 3, NAA 6,
// with Blockhouse's locally administered company ID (scsi.NAA6).
const naaPrefix = "mpath-3602424b"
