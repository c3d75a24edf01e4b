package groups

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/clvm/backup"
	"github.com/blockhouse-san/blockhouse/clvm/disks"
	"github.com/blockhouse-san/blockhouse/clvm/locks"
	"github.com/blockhouse-san/blockhouse/clvm/lvmconf"
	"github.com/blockhouse-san/blockhouse/clvm/meta"
	"github.com/blockhouse-san/blockhouse/clvm/text"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

// DefaultSystemDir is the directory that contains lvm.conf.
const DefaultSystemDir = "/etc/lvm"

// Local describes this host's setup, which is based on LVM2's own configuration files.
type Local struct {
	SystemDir string   // defaults to DefaultSystemDir
	Settings  []string // in lvm.conf syntax; they override the files
	Devices   []string // the only devices to scan; if empty, the configuration decides
	// DevicesFile overrides the devices file named in lvm.conf. A pointer to "" disables the
	// devices file.
	DevicesFile *string
	Locker      locks.Locker // defaults to the local lock files
	Profile     string       // Profile is the name of a command profile, or empty.
}

// EnvDevices is the environment variable that lists the devices and files to scan, separated by
// commas.
const EnvDevices = "BLOCKHOUSE_LVM_DEVICES"

// FromEnv returns the setup given by the environment: LVM2's LVM_SYSTEM_DIR and Blockhouse's
// EnvDevices.
func FromEnv(env func(string) string) Local {
	l := Local{SystemDir: env("LVM_SYSTEM_DIR")}
	for _, w := range strings.Split(env(EnvDevices), ",") {
		if w = strings.TrimSpace(w); w != "" {
			l.Devices = append(l.Devices, w)
		}
	}
	return l
}

// Host reads the configuration files and returns the host and the merged configuration.
func (l Local) Host() (*Host, text.Section, error) {
	dir := l.SystemDir
	if dir == "" {
		dir = DefaultSystemDir
	}
	conf, err := lvmconf.Load(lvmconf.Source{Dir: dir, Hostname: HostName(), Profile: l.Profile, Overrides: l.Settings})
	if err != nil {
		return nil, nil, err
	}
	s := &disks.Search{Conf: conf, Named: l.Devices}
	if err := l.devicesFile(s, filepath.Join(dir, "devices")); err != nil {
		return nil, nil, err
	}
	h := &Host{Locker: l.Locker, Search: s, Backups: backup.FromConf(conf, dir), Test: conf.Bool("global/test", false),
		Refusal: lvmconf.Check(conf, lvmconf.Changes)}
	if conf.Bool("global/metadata_read_only", false) {
		h.Refusal = errors.New("lvm.conf: global/metadata_read_only forbids changes")
	}
	h.identify(conf)
	if h.Locker == nil {
		v, _ := conf.Get("global/locking_dir")
		h.Locker = locks.Files{Dir: v.Str}
	}
	h.Origin = func() meta.Origin {
		return meta.Origin{Program: "Blockhouse " + version.Version, Host: HostName(), Time: time.Now()}
	}
	return h, conf, nil
}

// devicesFile locates LVM2's devices file. A file that is named only by lvm.conf need not exist.
func (l Local) devicesFile(s *disks.Search, dir string) error {
	if !s.Conf.Bool("devices/use_devicesfile", true) && l.DevicesFile == nil {
		return nil
	}
	name := cmp.Or(s.Conf.Str("devices/devicesfile", ""), "system.devices")
	if l.DevicesFile != nil {
		name = *l.DevicesFile
	}
	if name == "" {
		return nil
	}
	path := filepath.Join(dir, name)
	_, err := os.Stat(path)
	switch {
	case err == nil:
		s.File = path
	case l.DevicesFile != nil || !errors.Is(err, os.ErrNotExist):
		return err
	}
	return nil
}

// HostName returns this host's name, which is recorded in the metadata for information.
func HostName() string {
	s, err := os.Hostname()
	if err != nil {
		return "localhost"
	}
	return s
}

// identify sets the host's system IDs.
func (h *Host) identify(conf text.Section) {
	source, err := lvmconf.SystemIDSource(conf, HostName())
	h.NoSystemID = err
	if source == "" {
		return
	}
	h.SystemID, h.NoSystemID = lvmconf.CleanSystemID(source)
	// Earlier releases wrote the source value into groups without sanitizing it.
	h.ExtraSystemIDs = append(conf.Strings("local/extra_system_ids"), source)
}
