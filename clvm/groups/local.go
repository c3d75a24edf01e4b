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

// DefaultSystemDir is where lvm.conf lies.
const DefaultSystemDir = "/etc/lvm"

// Local says how this machine is set up, in LVM2's own files.
type Local struct {
	SystemDir string   // empty: DefaultSystemDir
	Settings  []string // in the grammar of lvm.conf; they count before the files
	Devices   []string // the only ones to look at; none: what the files allow
	// DevicesFile replaces the devices file that lvm.conf names; "" in it switches that off.
	DevicesFile *string
	Locker      locks.Locker // nil: this machine's
	Profile     string       // Profile is the name of a command profile, or empty.
}

// EnvDevices names a variable with the devices and files to look at, separated by commas.
const EnvDevices = "BLOCKHOUSE_LVM_DEVICES"

// FromEnv is how a process is set up: LVM_SYSTEM_DIR is LVM2's variable, EnvDevices ours.
func FromEnv(env func(string) string) Local {
	l := Local{SystemDir: env("LVM_SYSTEM_DIR")}
	for _, w := range strings.Split(env(EnvDevices), ",") {
		if w = strings.TrimSpace(w); w != "" {
			l.Devices = append(l.Devices, w)
		}
	}
	return l
}

// Host reads the files.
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

// devicesFile finds LVM2's devices file. One that lvm.conf names need not be there.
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

// HostName is this machine's, for whoever reads metadata.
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
	if h.NoSystemID = err; source == "" {
		return
	}
	h.SystemID, h.NoSystemID = lvmconf.CleanSystemID(source)
	// Earlier releases wrote the source into groups without cleaning it.
	h.ExtraSystemIDs = append(conf.Strings("local/extra_system_ids"), source)
}
