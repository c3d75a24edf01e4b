// Package kctl drives the Linux kernel's lock manager (fs/dlm) in place of dlm_controld. It
// configures node addresses and members through configfs, controls each lockspace through sysfs,
// and receives open and close requests as uevents. Package dlm/control decides what to do.
//
//	/sys/kernel/config/dlm/cluster/comms/ID/{nodeid,addr,local}        node addresses
//	/sys/kernel/config/dlm/cluster/spaces/LS/nodes/ID/{nodeid,weight}  members at the next start
//	/sys/kernel/dlm/LS/{id,nodir,control,event_done,recover_status}    the lockspace
//
// A small keeper process holds the file descriptors that must stay open when the locks worker
// exits; see Keep.
//
// Package node/worker/locks uses kctl.
package kctl

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/dlm/control"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// Kernel implements control.Kernel.
type Kernel struct {
	cluster string // configfs
	spaces  string // sysfs
}

const (
	configfs = "/sys/kernel/config"
	sysfs    = "/sys/kernel/dlm"
)

// ErrNone means that the kernel has no lock manager, or that this node cannot use it.
var ErrNone = errors.New("the kernel DLM is not available")

// Usable loads the dlm module and checks that this process may drive it. If not, it returns ErrNone
// with the reason. The kernel communicates with other nodes only in the initial network namespace.
func Usable() error {
	if os.Geteuid() != 0 {
		return fmt.Errorf("%w: managing it requires root privileges", ErrNone)
	}
	ours, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return fmt.Errorf("check the network namespace: %w", err)
	}
	if first, err := os.Readlink("/proc/1/ns/net"); err != nil || ours != first {
		return fmt.Errorf("%w: it works only in the host's initial network namespace", ErrNone)
	}
	if _, err := os.Stat(sysfs); err != nil {
		modprobe := run.Program{Args: []string{"modprobe", "dlm"}, Combined: true}
		if r, err := modprobe.Run(context.Background()); err != nil {
			return fmt.Errorf("%w: modprobe dlm: %s", ErrNone, strings.TrimSpace(r.Stdout))
		}
	}
	if _, err := os.Stat(filepath.Join(configfs, "dlm")); err != nil {
		if err := unix.Mount("none", configfs, "configfs", 0, ""); err != nil && !errors.Is(err, unix.EBUSY) {
			return fmt.Errorf("mount configfs on %s: %w", configfs, err)
		}
	}
	if _, err := os.Stat(filepath.Join(configfs, "dlm")); err != nil {
		return fmt.Errorf("%w: %w", ErrNone, err)
	}
	return nil
}

// Lockspaces returns the names of the kernel's lockspaces.
func Lockspaces() ([]string, error) { return subdirs(sysfs) }

// Open prepares the kernel's lock manager for a cluster. If no lockspace exists, it first removes
// the configuration that an earlier process left behind. It keeps this node's own address, because
// a concurrent mount would otherwise find no local address, which crashes Linux 6.12.
func Open(cluster string) (*Kernel, error) {
	k := &Kernel{cluster: filepath.Join(configfs, "dlm/cluster"), spaces: sysfs}
	have, err := Lockspaces()
	if err != nil {
		return nil, err
	}
	if len(have) > 0 {
		return k, nil
	}
	if err := k.clear(k.ownCommDir(cluster)); err != nil {
		return nil, fmt.Errorf("remove the stale configuration in %s: %w", k.cluster, err)
	}
	if err := os.MkdirAll(k.cluster, 0o755); err != nil {
		return nil, err
	}
	for _, o := range [][2]string{
		{"cluster_name", cluster},
		{"recover_callbacks", "1"}, // makes gfs2 assign and replay journals on its own
		{"log_info", "1"},
	} {
		if err := write(filepath.Join(k.cluster, o[0]), []byte(o[1])); err != nil &&
			(o[0] != "log_info" || !errors.Is(err, fs.ErrNotExist)) {
			return nil, err
		}
	}
	return k, nil
}

// Self returns the ID and address that the lock manager has for the local node.
func (k *Kernel) Self() (id int, addr netip.Addr, ok bool) {
	have, err := k.Comms()
	if err != nil {
		return 0, netip.Addr{}, false
	}
	for _, id := range have {
		local, err := os.ReadFile(filepath.Join(k.comm(id), "local"))
		if err != nil || strings.TrimSpace(string(local)) != "1" {
			continue
		}
		list, err := os.ReadFile(filepath.Join(k.comm(id), "addr_list"))
		if err != nil {
			continue
		}
		// The file has one line for each address, such as "AF_INET 192.0.2.1".
		f := strings.Fields(string(list))
		if len(f) != 2 {
			continue
		}
		if addr, err := netip.ParseAddr(f[1]); err == nil {
			return id, addr, true
		}
	}
	return 0, netip.Addr{}, false
}

// ownCommDir returns the configfs directory of this node's address, or "" if there is none or the
// existing configuration is for another cluster.
func (k *Kernel) ownCommDir(cluster string) string {
	name, err := os.ReadFile(filepath.Join(k.cluster, "cluster_name"))
	id, _, ok := k.Self()
	if err != nil || !ok || strings.TrimSpace(string(name)) != cluster {
		return ""
	}
	return k.comm(id)
}

// clear removes the whole configuration, except for the directory keep if that is not "".
func (k *Kernel) clear(keep string) error {
	ps := []string{"spaces/*/nodes/*", "spaces/*", "comms/*"}
	if keep == "" {
		ps = append(ps, "")
	}
	for _, p := range ps {
		ds, err := filepath.Glob(filepath.Join(k.cluster, p))
		if err != nil {
			return err
		}
		for _, d := range ds {
			if st, err := os.Lstat(d); err != nil || !st.IsDir() || d == keep {
				continue
			}
			if err := rmdir(d); err != nil {
				return err
			}
		}
	}
	return nil
}

// subdirs returns the subdirectories of dir, or nil if dir does not exist.
func subdirs(dir string) ([]string, error) {
	es, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var out []string
	for _, e := range es {
		if e.IsDir() {
			out = append(out, e.Name())
		}
	}
	return out, err
}

func ids(dir string) ([]int, error) {
	ns, err := subdirs(dir)
	var out []int
	for _, n := range ns {
		if id, err := strconv.Atoi(n); err == nil {
			out = append(out, id)
		}
	}
	slices.Sort(out)
	return out, err
}

// write passes a value to the kernel in a single write.
func write(path string, b []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	return errors.Join(err, f.Close())
}

// rmdir removes a configfs directory, including the entries that the kernel created in it.
func rmdir(path string) error {
	if err := unix.Rmdir(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return &fs.PathError{Op: "rmdir", Path: path, Err: err}
	}
	return nil
}

func (k *Kernel) comm(id int) string { return filepath.Join(k.cluster, "comms", strconv.Itoa(id)) }

func (k *Kernel) member(space string, id int) string {
	return filepath.Join(k.cluster, "spaces", space, "nodes", strconv.Itoa(id))
}

// writeSysfs writes to a sysfs file of a lockspace. It is not an error if the lockspace no longer
// exists.
func (k *Kernel) writeSysfs(space, file, value string) error {
	err := write(filepath.Join(k.spaces, space, file), []byte(value))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) {
		return nil
	}
	return err
}

// Comms implements control.Kernel.
func (k *Kernel) Comms() ([]int, error) { return ids(filepath.Join(k.cluster, "comms")) }

// AddComm implements control.Kernel.
func (k *Kernel) AddComm(id int, addr netip.Addr, self bool) error {
	d := k.comm(id)
	if err := os.Mkdir(d, 0o755); err != nil {
		return err
	}
	local := "0"
	if self {
		local = "1"
	}
	for _, f := range []struct {
		name  string
		value []byte
	}{{"nodeid", []byte(strconv.Itoa(id))}, {"addr", sockaddr(addr)}, {"local", []byte(local)}} {
		if err := write(filepath.Join(d, f.name), f.value); err != nil {
			return errors.Join(err, rmdir(d))
		}
	}
	return nil
}

// sockaddr returns the address as a struct sockaddr_storage with port 0.
func sockaddr(a netip.Addr) []byte {
	b := make([]byte, 128)
	if a = a.Unmap(); a.Is4() {
		binary.NativeEndian.PutUint16(b, unix.AF_INET)
		copy(b[4:], a.AsSlice())
	} else {
		binary.NativeEndian.PutUint16(b, unix.AF_INET6)
		copy(b[8:], a.AsSlice())
	}
	return b
}

// DropComm implements control.Kernel.
func (k *Kernel) DropComm(id int) error { return rmdir(k.comm(id)) }

// Members implements control.Kernel.
func (k *Kernel) Members(space string) ([]int, error) {
	return ids(filepath.Join(k.cluster, "spaces", space, "nodes"))
}

// AddMember implements control.Kernel.
func (k *Kernel) AddMember(space string, id int) error {
	d := k.member(space, id)
	if err := os.Mkdir(filepath.Join(k.cluster, "spaces", space), 0o755); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	if err := os.Mkdir(d, 0o755); err != nil {
		return err
	}
	return errors.Join(write(filepath.Join(d, "nodeid"), []byte(strconv.Itoa(id))),
		write(filepath.Join(d, "weight"), []byte("1")))
}

// DropMember implements control.Kernel.
func (k *Kernel) DropMember(space string, id int) error { return rmdir(k.member(space, id)) }

// Start implements control.Kernel.
func (k *Kernel) Start(space string, id uint32) error {
	return errors.Join(k.writeSysfs(space, "id", strconv.FormatUint(uint64(id), 10)), k.writeSysfs(space, "nodir", "0"),
		k.writeSysfs(space, "control", "1"))
}

// Stop implements control.Kernel.
func (k *Kernel) Stop(space string) error { return k.writeSysfs(space, "control", "0") }

// Bits of recover_status (fs/dlm/dlm_internal.h). The bit that means that all nodes are done is set
// only on the node with the lowest ID.
const (
	statusNodes = 0x01 // DLM_RS_NODES
	statusDone  = 0x40 // DLM_RS_DONE
)

// Status implements control.Kernel.
func (k *Kernel) Status(space string) (control.Status, error) {
	b, err := os.ReadFile(filepath.Join(k.spaces, space, "recover_status"))
	if errors.Is(err, fs.ErrNotExist) {
		return control.Halted, nil
	}
	if err != nil {
		return control.Halted, err
	}
	v, err := strconv.ParseUint(strings.TrimSpace(strings.TrimPrefix(string(b), "0x")), 16, 32)
	switch {
	case err != nil:
		return control.Halted, fmt.Errorf("read recover_status of lockspace %s: %w", space, err)
	case v&statusDone != 0:
		return control.Granting, nil
	case v&statusNodes != 0:
		return control.Recovering, nil
	}
	return control.Halted, nil
}

// Answer implements control.Kernel.
func (k *Kernel) Answer(space string) error { return k.writeSysfs(space, "event_done", "0") }

// Refuse implements control.Refuser. The mount then fails with EBUSY.
func (k *Kernel) Refuse(space string) error {
	return k.writeSysfs(space, "event_done", strconv.Itoa(-int(unix.EBUSY)))
}

// Forget implements control.Kernel.
func (k *Kernel) Forget(space string) error {
	return rmdir(filepath.Join(k.cluster, "spaces", space))
}
