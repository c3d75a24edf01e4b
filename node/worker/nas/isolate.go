package nas

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// inheritedFiles are the only files of the node's /etc that the daemons see. The node's own
// exports, nfs.conf, smb.conf and users therefore have no effect on a NAS service.
var inheritedFiles = []string{"ld.so.cache", "localtime", "netconfig", "os-release", "protocols", "rpc", "services"}

// hostname returns the name from which nfsd derives its server owner and scope. Clients reclaim
// their state only from the same owner, and treat two servers with one owner as one server.
func (s *server) hostname() string {
	return "nas-" + strings.ReplaceAll(s.Address.Addr().String(), ".", "-")
}

// isolate gives the mount namespace its own /run and /etc, and mounts the volume on /run/volume.
func (s *server) isolate(in nashost.Instance) error {
	for _, kind := range []string{"mnt", "net", "uts"} {
		if parent := namespaceOf(os.Getppid(), kind); parent == "" || parent == namespaceOf(os.Getpid(), kind) {
			return errors.New("the file server needs its own namespaces; only a NAS service can start it")
		}
	}
	if err := s.writeEtc(in.Path("etc")); err != nil {
		return err
	}
	for _, m := range [][2]string{{s.Directory, in.Path("volume")}, {string(in), "/run"}, {"/run/etc", "/etc"}} {
		if err := bind(m[0], m[1]); err != nil {
			return err
		}
	}
	return errors.Join(unix.Sethostname([]byte(s.hostname())), prepareVolume())
}

// prepareVolume creates the server's own directories on the volume.
func prepareVolume() error {
	if err := errors.Join(refuseLinks(nasconf.SharesDir), refuseLinksBelow(nasconf.StateDir)); err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(nasconf.SharesDir, 0o755), os.MkdirAll(nasconf.StateDir, 0o755), manageReserve())
}

func (s *server) writeEtc(dir string) error {
	if err := os.MkdirAll(filepath.Join(dir, "samba"), 0o755); err != nil {
		return err
	}
	files := map[string]string{
		"nsswitch.conf": "passwd: files\ngroup: files\nhosts: files\nnetgroup: files\n",
		"hosts":         fmt.Sprintf("127.0.0.1 localhost\n%s %s\n", s.Address.Addr(), s.hostname()),
		"nfs.conf":      s.nfsConf(),
	}
	for _, name := range inheritedFiles {
		if b, err := os.ReadFile("/etc/" + name); err == nil {
			files[name] = string(b)
		} else if !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	for name, text := range files {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			return err
		}
	}
	return os.Symlink("/proc/self/mounts", filepath.Join(dir, "mtab"))
}

// bind mounts a directory, with the mounts below it, on another, which it creates if necessary.
func bind(from, to string) error { return mount(from, to, "", unix.MS_BIND|unix.MS_REC) }

func mount(source, dir, kind string, flags uintptr) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if err := unix.Mount(source, dir, kind, flags, ""); err != nil {
		return fmt.Errorf("mount %s on %s: %w", source, dir, err)
	}
	return nil
}

// namespaceOf identifies a namespace of a process. It returns "" if the process has exited.
func namespaceOf(pid int, kind string) string {
	name, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/%s", pid, kind))
	return name
}
