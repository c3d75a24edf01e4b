package nas

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"strconv"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

const (
	// leaseSeconds is the NFSv4 lease, and the lowest that nfsd accepts. Linux clients also derive
	// their reconnect interval from it.
	leaseSeconds = 10
	nfsThreads   = 32
)

// The ports of NFSv3's helpers are fixed, because clients remember them across a failover.
const (
	portRPCBind = 111
	portMountd  = 20048
	portStatd   = 32765
)

const (
	nfsdDir   = "/proc/fs/nfsd"
	pipefsDir = "/run/rpc_pipefs"
	statdDir  = nasconf.StateDir + "/statd"
)

// nfsConf renders nfs.conf(5). NFSv4.0 is off, because its clients do not report the end of their
// reclaims, so every grace period would last its full time. manage-gids is off, because
// groupResponder does that work.
func (s *server) nfsConf() string {
	return fmt.Sprintf(`[general]
pipefs-directory=%s
[exports]
rootdir=%s
[nfsdcld]
storagedir=%s/nfsdcld
[nfsd]
udp=n
vers3=%t
vers4.0=n
vers4.1=y
vers4.2=y
lease-time=%d
[mountd]
manage-gids=n
port=%d
[statd]
port=%d
state-directory-path=%s
`, pipefsDir, nasconf.SharesDir, nasconf.StateDir, s.NFS3, leaseSeconds, portMountd, portStatd, statdDir)
}

// applyNFS updates the exports, and starts nfsd when the first share needs it.
func (s *server) applyNFS(ctx context.Context) error {
	ready := s.readyShares()
	if needed, _ := ready.Protocols(); !needed && !s.serves(nashost.PortNFS) {
		return nil
	}
	if err := s.mountNFS(); err != nil {
		return err
	}
	if err := s.exports.update(ctx, &ready, s.config.Generation, s.status.Snapshots); err != nil {
		return err
	}
	if !s.serves(nashost.PortNFS) {
		if err := s.startNFS(ctx); err != nil {
			return err
		}
		s.status.Ports = append(s.status.Ports, nashost.PortNFS)
	}
	return nil
}

// readyShares returns the catalog without the shares whose directories could not be created, and
// without the exports whose grants nfsd could not enforce.
func (s *server) readyShares() nasconf.Catalog {
	c := s.config.Catalog
	c.Shares = maps.Clone(c.Shares)
	maps.DeleteFunc(c.Shares, func(name string, _ nasconf.Share) bool { return s.projects[name] == 0 })
	for name, share := range c.Shares {
		if s.ClientGroups && len(share.Allow) > 0 {
			share.NFS = nil
			c.Shares[name] = share
		}
	}
	return c
}

// mountNFS replaces the node's NFS directories with those of this server, once.
func (s *server) mountNFS() error {
	if _, err := os.Stat(pipefsDir + "/nfsd"); err == nil {
		return nil
	}
	if err := require(nashost.Needs{NFS: true, NFS3: s.NFS3}); err != nil {
		return err
	}
	if _, err := os.Stat(nashost.Inside.Path(nashost.NfsdDir, "threads")); err != nil {
		return errors.New("the kernel of this node has no nfsd module")
	}
	err := errors.Join(os.MkdirAll("/run/nfs", 0o755), os.WriteFile("/run/nfs/etab", nil, 0o644),
		bind("/run/nfs", "/var/lib/nfs"), bind(nashost.Inside.Path(nashost.NfsdDir), nfsdDir))
	if err != nil {
		return err
	}
	return mount("sunrpc", pipefsDir, "rpc_pipefs", 0)
}

func (s *server) startNFS(ctx context.Context) error {
	if !s.ClientGroups {
		if err := s.groups.start(ctx, &s.background); err != nil {
			return err
		}
	}
	if s.NFS3 {
		if err := s.daemons.start(ctx, listens(portRPCBind), "rpcbind", "-f"); err != nil {
			return err
		}
	}
	// If nfsdcld is not watching for its pipe yet, nfsd starts without the records of its clients.
	if err := s.daemons.start(ctx, hasOpen("inotify"), "nfsdcld", "--foreground"); err != nil {
		return err
	}
	options := []string{"--foreground", "--no-nfs-version", "2"}
	if !s.NFS3 { // mountd then only answers the kernel
		options = append(options, "--no-nfs-version", "3", "--no-tcp", "--no-udp")
	}
	if err := s.daemons.start(ctx, hasOpen("nfsd.fh/channel"), "rpc.mountd", options...); err != nil {
		return err
	}
	// rpc.nfsd --grace-time would also change the grace period of the node's own lockd.
	if err := writeKernel(nfsdDir+"/nfsv4gracetime", graceSeconds); err != nil {
		return err
	}
	if err := runTool(ctx, "rpc.nfsd", strconv.Itoa(nfsThreads)); err != nil {
		return err
	}
	if s.NFS3 {
		return s.startStatd(ctx)
	}
	return nil
}

func (s *server) startStatd(ctx context.Context) error {
	err := errors.Join(os.MkdirAll(statdDir+"/sm", 0o700), os.MkdirAll(statdDir+"/sm.bak", 0o700))
	if err != nil {
		return err
	}
	grace := lockdGrace()
	// sm-notify moves the list of lock holders aside and raises the state number, both of which must
	// precede statd. It then detaches, and repeats its notifications until the clients have replied.
	if err := runTool(ctx, "sm-notify", "-f", "-m", "1", "-P", statdDir); err != nil {
		return err
	}
	s.background.Go(func() { endLockdGrace(ctx, grace) })
	return s.daemons.start(ctx, listens(portStatd), "rpc.statd", "--foreground", "--no-notify")
}

func writeKernel(path string, value any) error {
	return os.WriteFile(path, fmt.Appendln(nil, value), 0)
}
