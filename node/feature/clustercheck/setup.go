package clustercheck

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/hostdisk"
	"github.com/blockhouse-san/blockhouse/internal/kernel/kernelmodule"
	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/ipc/linktest"
	"github.com/blockhouse-san/blockhouse/service/resource"
)

// inspect describes this node without touching its data disk.
func (c *checker) inspect(ctx context.Context, uses []string) *api.NodeSetup {
	s := &api.NodeSetup{Interfaces: interfaces(), Distant: c.Config.Profile == "wan"}
	self, _ := c.Record(c.Self().Node)
	if self.Roles.Storage {
		s.Addresses = map[string]string{}
		for network, addr := range c.replicationPorts(self.Name) {
			s.Addresses[string(network)] = localnode.WithoutPort(addr)
		}
		if err := c.callWorker(ctx, linktest.PathListen, 5*time.Second, nil, nil); err != nil {
			s.WorkerError = err.Error()
		}
	}
	if self.Roles.Host && len(uses) > 0 {
		packages, modules := requirements(uses)
		s.MissingPackages, s.MissingModules = packages, kernelmodule.Missing(ctx, modules...)
		if len(packages) > 0 {
			s.Install = distro.Local().Install(packages...)
		}
	}
	return s
}

// requirements returns the packages that this node is missing for the uses, and all modules that they need. Every use
// attaches disks to the node.
func requirements(uses []string) (missingPackages, modules []string) {
	missingPackages, modules = hostdisk.Lacks(""), []string{"iscsi_tcp", "dm_multipath"}
	for _, use := range uses {
		var missing []string
		switch use {
		case "gfs2":
			modules = append(modules, "gfs2", "dlm")
		case "lvm":
			if _, err := exec.LookPath("lvm"); err != nil {
				missing = []string{"lvm2"}
			}
		case "nfs":
			missing, modules = nashost.Needs{NFS: true}.Missing(), append(modules, "nfsd")
		case "smb":
			missing = nashost.Needs{SMB: true}.Missing()
		case "mariadb", "mysql":
			missing = resource.Here().Lacks(&service.Spec{Resources: []service.Resource{{Type: use, Name: use}}})
		}
		missingPackages = append(missingPackages, missing...)
	}
	slices.Sort(missingPackages)
	slices.Sort(modules)
	return slices.Compact(missingPackages), slices.Compact(modules)
}

// interfaces returns the global addresses of the interfaces that have a carrier.
func interfaces() (out []api.NodeInterface) {
	all, _ := net.Interfaces() // without the list, the check relies on its measurements alone
	for _, i := range all {
		addrs, _ := i.Addrs()
		for _, a := range addrs {
			if n, ok := a.(*net.IPNet); ok && n.IP.IsGlobalUnicast() && i.Flags&net.FlagRunning != 0 {
				out = append(out, api.NodeInterface{Name: i.Name, Address: n.String(), MTU: i.MTU, Speed: speedOf(i)})
			}
		}
	}
	return out
}

// speedOf returns the negotiated speed of an interface in Mbit/s, or 0.
func speedOf(i net.Interface) int {
	dir := filepath.Join("/sys/class/net", i.Name)
	read := func(name string) string {
		b, _ := os.ReadFile(filepath.Join(dir, name)) // many drivers report no speed
		return strings.TrimSpace(string(b))
	}
	// A bridge reports the speed of its fastest port, which may lead to a guest. In a container, sysfs may show the
	// interfaces of another network namespace.
	if _, err := os.Stat(filepath.Join(dir, "bridge")); err == nil || read("address") != i.HardwareAddr.String() {
		return 0
	}
	speed, _ := strconv.Atoi(read("speed"))
	return max(speed, 0)
}
