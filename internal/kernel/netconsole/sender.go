// Package netconsole has the kernel send its console messages to other machines, and finds the
// GFS2 panics in such messages. The netconsole module still sends after a panic, when no process runs.
package netconsole

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/vishvananda/netlink"

	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// Port is the UDP source port of the messages. Only root can send from a port below 1024.
const Port = 742

const (
	configDir = "/sys/kernel/config/netconsole"
	moduleDir = "/sys/module/netconsole"
	// maxTargets limits the packets that each console message causes.
	maxTargets = 3
	// maxParameter is the length of the longest module parameter that the kernel accepts.
	maxParameter = 255
)

// Sender configures this kernel's netconsole.
type Sender struct {
	// StateFile stores the current configuration for later processes. It must not outlast a reboot.
	StateFile string
}

// target is one receiver.
type target struct {
	from   netip.Addr
	device string
	to     netip.AddrPort
	mac    string // mac is the address of the next hop.
}

// String returns the target in the syntax of the module parameter, with the extended message format.
func (t target) String() string {
	return fmt.Sprintf("+%d@%s/%s,%d@%s/%s", Port, t.from, t.device, t.to.Port(), t.to.Addr(), t.mac)
}

// RaiseLogLevel makes the console show errors, because a panic cannot be classified without them.
func RaiseLogLevel() error {
	const path, showsErrors = "/proc/sys/kernel/printk", 4
	b, err := os.ReadFile(path)
	var level int
	if err == nil {
		_, err = fmt.Sscan(string(b), &level)
	}
	if err != nil || level >= showsErrors {
		return err
	}
	return os.WriteFile(path, []byte(strconv.Itoa(showsErrors)), 0)
}

// Configure sends the console to the first few of the receivers that have a route. It changes
// nothing if that is already so, and leaves the targets of other software alone.
func (s *Sender) Configure(ctx context.Context, from netip.Addr, receivers []netip.AddrPort) error {
	var targets []target
	var parameter string
	var unreachable error
	for _, to := range receivers {
		t, err := route(from, to)
		unreachable = errors.Join(unreachable, err)
		if err == nil && len(targets) < maxTargets && len(parameter)+len(t.String()) <= maxParameter {
			targets, parameter = append(targets, t), parameter+t.String()+";"
		}
	}
	if len(targets) == 0 {
		return unreachable
	}
	parameter = strings.TrimSuffix(parameter, ";")
	current, err := os.ReadFile(s.StateFile)
	ours := err == nil && exists(moduleDir)
	if ours && string(current) == parameter && enabled(len(targets)) {
		return nil
	}
	if err := apply(ctx, targets, parameter, ours); err != nil {
		return fmt.Errorf("configure netconsole: %w", err)
	}
	return os.WriteFile(s.StateFile, []byte(parameter), 0o600)
}

// apply uses configfs if the kernel supports that. Otherwise the targets can only be set by loading
// the module, which must then not be in use by other software.
func apply(ctx context.Context, targets []target, parameter string, ours bool) error {
	if !exists(moduleDir) && !exists(configDir) {
		if err := modprobe(ctx, "netconsole"); err != nil {
			return err
		}
		ours = true
	}
	if exists(configDir) {
		return applyDynamic(targets)
	}
	if !ours {
		return errors.New("other software has loaded the module, and this kernel cannot add targets to it")
	}
	if err := modprobe(ctx, "--remove", "netconsole"); err != nil {
		return err
	}
	return modprobe(ctx, "netconsole", "netconsole="+parameter)
}

func targetDir(i int) string { return filepath.Join(configDir, "blockhouse"+strconv.Itoa(i)) }

// enabled reports whether the first n targets are still enabled, as far as the kernel shows that. The
// kernel disables a target when its interface is removed, joins a bridge or loses a slave.
func enabled(n int) bool {
	for i := range n {
		if b, _ := os.ReadFile(filepath.Join(targetDir(i), "enabled")); exists(configDir) && strings.TrimSpace(string(b)) != "1" {
			return false
		}
	}
	return true
}

func applyDynamic(targets []target) error {
	for i := range maxTargets {
		dir := targetDir(i)
		if err := os.Remove(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		if i >= len(targets) {
			continue
		}
		if err := os.Mkdir(dir, 0o755); err != nil {
			return err
		}
		t := targets[i]
		for _, a := range [][2]string{{"extended", "1"}, {"dev_name", t.device}, {"local_ip", t.from.String()},
			{"local_port", strconv.Itoa(Port)}, {"remote_ip", t.to.Addr().String()},
			{"remote_port", strconv.Itoa(int(t.to.Port()))}, {"remote_mac", t.mac}, {"enabled", "1"}} {
			if err := os.WriteFile(filepath.Join(dir, a[0]), []byte(a[1]), 0); err != nil {
				return err
			}
		}
	}
	return nil
}

// route finds the interface and the next hop, which the kernel cannot look up after a panic.
func route(from netip.Addr, to netip.AddrPort) (target, error) {
	t := target{from: from, to: to, mac: "ff:ff:ff:ff:ff:ff"}
	routes, err := netlink.RouteGet(to.Addr().AsSlice())
	if err != nil || len(routes) == 0 || from.Is4() != to.Addr().Is4() {
		return t, errors.Join(fmt.Errorf("there is no route from %s to %s", from, to.Addr()), err)
	}
	link, err := net.InterfaceByIndex(routes[0].LinkIndex)
	if err != nil {
		return t, err
	}
	t.device = link.Name
	if len(link.HardwareAddr) != 6 {
		return t, fmt.Errorf("the route to %s uses %s, which is not an Ethernet interface", to.Addr(), link.Name)
	}
	hop := net.IP(to.Addr().AsSlice())
	if routes[0].Gw != nil {
		hop = routes[0].Gw
	}
	neighbors, err := netlink.NeighList(link.Index, netlink.FAMILY_ALL)
	if i := slices.IndexFunc(neighbors, func(n netlink.Neigh) bool { return n.IP.Equal(hop) && len(n.HardwareAddr) == 6 }); i >= 0 {
		t.mac = neighbors[i].HardwareAddr.String()
	} else if routes[0].Gw != nil { // a router does not forward a broadcast frame
		return t, errors.Join(fmt.Errorf("the hardware address of the router %s is unknown", hop), err)
	}
	return t, nil
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func modprobe(ctx context.Context, args ...string) error {
	r, err := run.Program{Args: append([]string{"modprobe"}, args...), Combined: true}.Run(ctx)
	if err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(r.Stdout))
	}
	return nil
}
