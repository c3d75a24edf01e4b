// Package config defines clusterd's configuration file: one commented struct, its defaults and its
// validation. Unknown keys are errors, and every error names its line. The file describes only the
// node itself and where it listens. Everything that the cluster must agree on (targets, volumes,
// ACLs, members) is stored in the replicated state machine once the node is a member.
//
// If the file is a cman cluster.conf instead, the node's name and lease duration are taken from it.
package config

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/BurntSushi/toml"

	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/printable"
)

// Config is the whole file. The comment tag of a field becomes its comment in the output of
// `clusterd --print-default-config`.
type Config struct {
	Name    string `toml:"name" comment:"Node name: 1 to 63 of the characters a-z 0-9 . _ -. It must be unique in the cluster and must never change. Empty: the host name."`
	DataDir string `toml:"data_dir" comment:"Directory for the Raft log, keys, certificates and leases. It belongs to one node; never copy it to another node."`
	RunDir  string `toml:"run_dir" comment:"Directory for sockets and PID files."`
	Profile string `toml:"profile" comment:"How quickly a node failure is detected: fast (node lease 1 s), normal (2 s) or wan (10 s). Use the same value on every node."`

	Listen   Listen   `toml:"listen" comment:"Listen addresses, as HOST:PORT. An empty HOST means all addresses; other nodes then connect to the address in advertise."`
	Roles    Roles    `toml:"roles" comment:"Roles of this node."`
	Storage  Storage  `toml:"storage" comment:"Local replicas of volumes."`
	ISCSI    ISCSI    `toml:"iscsi" comment:"iSCSI names and connection timeouts."`
	Fence    Fence    `toml:"fence" comment:"Fencing of failed nodes."`
	Watchdog Watchdog `toml:"watchdog" comment:"Self-fencing: a watchdog resets this machine when it loses its place in the cluster."`
	SBD      SBD      `toml:"sbd" comment:"Storage-based death (SBD): other nodes fence this node with a message on a shared disk."`
	QDisk    QDisk    `toml:"qdisk" comment:"The quorum disk distinguishes a failed node from a node that has only lost its network."`
	Lease    Lease    `toml:"lease" comment:"Node lease timing. The profile sets these values, and they rarely need to be changed."`
	Web      Web      `toml:"web" comment:"The web console. It starts after the first clusteradm web link."`
	Log      Log      `toml:"log" comment:"Logging."`
	Priority Priority `toml:"priority" comment:"Scheduling priority of the control process, which must keep running under heavy load."`
}

// Listen holds the addresses of a node.
type Listen struct {
	Advertise    string   `toml:"advertise" comment:"Address that other nodes use to reach this node: an IP address, or a name that is resolved at startup, without a port. Empty: the host part of api, or the address that clusteradm init or join has chosen."`
	AdvertiseAlt string   `toml:"advertise_alt" comment:"Second address of this node, on another network: an IP address, or a name that is resolved at startup, without a port. Nodes that both have one survive the loss of either network. Empty: one network."`
	API          string   `toml:"api" comment:"Admin API (HTTP/JSON over mTLS). New nodes also join through this address."`
	Raft         string   `toml:"raft" comment:"Raft and lease streams (mTLS)."`
	Gossip       string   `toml:"gossip" comment:"Gossip (memberlist) over TCP and UDP. It provides hints only; membership is decided through Raft."`
	ISCSI        []string `toml:"iscsi" comment:"Portals of the iSCSI target."`
	Replica      string   `toml:"replica" comment:"Replication traffic between the replicas of volumes (mTLS). Empty: port 7424 on the raft address."`
	Locks        string   `toml:"locks" comment:"Traffic between hosts for cluster locks and for POSIX locks on shared filesystems (mTLS). Empty: port 7425 on the raft address."`
	Web          string   `toml:"web" comment:"The web console (HTTPS). Nothing listens here until the first clusteradm web link. Empty: port 7426 on the api address. off: this node never serves the console."`
	Arbiter      string   `toml:"arbiter" comment:"Used only by clusterd --arbiter, which breaks ties between two voters on other machines (TLS with token authentication)."`
}

// Roles selects what a node does.
type Roles struct {
	Storage bool `toml:"storage" comment:"The node stores replicas of volumes and serves them."`
	Host    bool `toml:"host" comment:"The node uses LUNs: it runs an initiator, cluster locks, filesystems and services."`
	Voter   bool `toml:"voter" comment:"The node is eligible to vote. The cluster chooses 3 or 5 voters from the eligible nodes."`
	Witness bool `toml:"witness" comment:"The node only votes. This role cannot be combined with storage or host."`
}

// Storage configures the local replicas of volumes.
type Storage struct {
	Dir   string `toml:"dir" comment:"Directory for the backing files of volumes. Empty: data_dir/volumes."`
	Cache string `toml:"cache" comment:"Cache mode: direct (O_DIRECT, the default), sync (direct, and each write is durable before it is acknowledged) or buffered (page cache)."`
	// KeepDeleted is applied only by the leader.
	KeepDeleted Duration `toml:"keep_deleted" comment:"How long a deleted volume can be undeleted, unless its space is needed earlier. 0s disables undelete. Use the same value on every node."`
	WarnPercent int      `toml:"warn_percent" comment:"Fill level, in percent, at which status warns about the filesystem of dir or of data_dir. 0 disables the warning."`
	// ActivityLogGiB is at least core.MinLogSize.
	ActivityLogGiB int  `toml:"activity_log_gib" comment:"Most data, from 16 to 16384 GiB, that a replica compares after a crash. Random writes are fastest if this size covers the whole volume. Use the same value on every node."`
	ExtentHint     bool `toml:"extent_hint" comment:"Give new replicas on XFS an extent size hint of 64 KiB, which keeps them fast after random writes. A scattered write then takes up to 64 KiB of space."`
	// KeyCommand is run by the storage worker, and for backup repositories by the control process (internal/volume/volumekey).
	KeyCommand string `toml:"key_command" comment:"Shell command that prints a secret of 64 hexadecimal digits, without which this node's encrypted replicas cannot be opened. It also protects the keys of backup repositories. Empty: the keys in data_dir are sufficient."`
}

// ISCSI holds the defaults for iSCSI sessions.
type ISCSI struct {
	InitiatorName string   `toml:"initiator_name" comment:"Initiator name of this node. Empty: generated from the node name and the cluster name."`
	IQNPrefix     string   `toml:"iqn_prefix" comment:"IQN prefix for targets that are created with a short name."`
	NopInterval   Duration `toml:"nop_interval" comment:"Interval between NOP-In pings, on both idle and busy connections. Values above 1s are capped at 1s."`
	NopTimeout    Duration `toml:"nop_timeout" comment:"If a connection does not respond to a ping within this time, it is reset and its unread data is discarded. Values above 1s are capped at 1s."`
}

// longestPing is the upper limit for both the ping interval and the ping timeout. A write that is
// stuck on one path must be discarded before the initiator abandons that path, after 3 s at the
// earliest, and writes the same blocks on another path (SAFETY §4).
const longestPing = time.Second

// Pings returns how often a connection is pinged and how long the response may take. Configuration
// files from the first release may set unsafely long values. These are capped, and note then
// explains the cap.
func (i *ISCSI) Pings() (interval, timeout time.Duration, note string) {
	interval, timeout = min(i.NopInterval.D(), longestPing), min(i.NopTimeout.D(), longestPing)
	var more []string
	if interval < i.NopInterval.D() {
		more = append(more, "iscsi.nop_interval = "+i.NopInterval.D().String())
	}
	if timeout < i.NopTimeout.D() {
		more = append(more, "iscsi.nop_timeout = "+i.NopTimeout.D().String())
	}
	if len(more) > 0 {
		note = fmt.Sprintf("%s is too long and is capped at %v, "+
			"because a write stuck on one path could otherwise overwrite newer writes from another path",
			strings.Join(more, ", "), longestPing)
	}
	return interval, timeout, note
}

// Fence configures what the node may assume and run when it fences another node.
type Fence struct {
	AgentDirs     []string `toml:"agent_dirs" comment:"Directories that are searched, in order, for fence agents (programs named fence_*). $PATH is not used."`
	AssumeNoPause bool     `toml:"assume_no_pause" comment:"Set this only if no node is a virtual machine or can otherwise be paused. A target whose lease expired long ago is then assumed to have stopped. Otherwise fencing requires that target's acknowledgment, a fence agent or manual confirmation."`
	HoldOut       Duration `toml:"hold_out" comment:"How long a node must wait to rejoin after it was evicted more than twice within 10 minutes. Each further eviction doubles the wait, up to 10m. 0s lets the node rejoin immediately. Use the same value on every node."`
}

// Lease overrides the profile's timeouts. A zero value selects the profile's value.
type Lease struct {
	TTL     Duration `toml:"ttl" comment:"Duration of the node lease. 0: set by the profile."`
	TOrphan Duration `toml:"t_orphan" comment:"How long a target keeps serving a volume without a node lease, if the other replicas allow it. It should be longer than a restart of the control process or a leader election."`
	Renew   Duration `toml:"renew" comment:"Interval between lease renewals. 0: set by the profile (a tenth of the lease)."`
}

// Log configures logging.
type Log struct {
	Level  string `toml:"level" comment:"Log level: debug, info, warn or error."`
	Format string `toml:"format" comment:"Log format: console or json."`
}

// Priority raises the scheduling priority of the control process and of the locks worker.
type Priority struct {
	Nice int  `toml:"nice" comment:"Nice value, from -20 to 0. The locks worker gets two thirds of it. If the system does not allow it, the failure is logged once."`
	RR   bool `toml:"rr" comment:"Use SCHED_RR with priority 10 if the system allows it."`
}

// Duration is a duration in Go's notation, such as "250ms" or "2s".
type Duration time.Duration

// UnmarshalText parses a duration.
func (d *Duration) UnmarshalText(b []byte) error {
	v, err := time.ParseDuration(string(b))
	if err != nil {
		return fmt.Errorf("invalid duration %q: must be a value such as 250ms, 2s or 1m30s", string(b))
	}
	*d = Duration(v)
	return nil
}

// MarshalText formats a duration.
func (d Duration) MarshalText() ([]byte, error) { return []byte(time.Duration(d).String()), nil }

// D returns d as a time.Duration.
func (d Duration) D() time.Duration { return time.Duration(d) }

// Times holds the intervals that result from the profile and its overrides.
type Times struct {
	TTL       time.Duration // node lease
	Renew     time.Duration // interval of renewals
	TOrphan   time.Duration // how long storage continues without a node lease
	Heartbeat time.Duration // Raft heartbeat and election timeout
}

// Heartbeat returns the Raft heartbeat and election timeout of a profile, or 0 for an unknown
// profile. This is also how long a leader stays leader without contact with a majority. Below 350
// ms, a brief stall of one follower deposes the leader, and the resulting election delays an
// eviction by more than the shorter timeout saves. The timeout must also be well below the node
// lease.
func Heartbeat(profile string) time.Duration {
	switch profile {
	case "", "normal":
		return 500 * time.Millisecond
	case "fast":
		return 350 * time.Millisecond
	case "wan":
		return 2 * time.Second
	}
	return 0
}

// Times returns the effective intervals.
func (c *Config) Times() Times {
	t := Times{TTL: 2 * time.Second, Heartbeat: Heartbeat(c.Profile)}
	switch c.Profile {
	case "fast":
		t.TTL = time.Second
	case "wan":
		t.TTL = 10 * time.Second
	}
	if c.Lease.TTL != 0 {
		t.TTL = c.Lease.TTL.D()
	}
	t.Renew = t.TTL / 10
	if c.Lease.Renew != 0 {
		t.Renew = c.Lease.Renew.D()
	}
	t.TOrphan = c.Lease.TOrphan.D()
	return t
}

// Default returns the configuration that an empty file produces.
func Default() Config {
	return Config{
		DataDir: "/var/lib/blockhouse",
		RunDir:  "/run/blockhouse",
		Profile: "normal",
		Listen: Listen{API: ":7420", Raft: ":7421", Gossip: ":7422",
			ISCSI: []string{":3260"}, Arbiter: ":7423"},
		Roles:   Roles{Storage: true, Host: true, Voter: true},
		Storage: Storage{Cache: "direct", KeepDeleted: Duration(24 * time.Hour), WarnPercent: 80, ActivityLogGiB: 128, ExtentHint: true},
		ISCSI: ISCSI{IQNPrefix: "iqn.2026-11.io.blockhouse",
			NopInterval: Duration(time.Second), NopTimeout: Duration(time.Second)},
		Fence:    Fence{AgentDirs: []string{"/usr/local/sbin", "/usr/sbin", "/sbin"}, HoldOut: Duration(10 * time.Second)},
		Watchdog: Watchdog{Timeout: Duration(5 * time.Second)},
		SBD:      SBD{Devices: []string{}},
		Lease:    Lease{TOrphan: Duration(10 * time.Second)},
		Web:      Web{Idle: Duration(15 * time.Minute), Session: Duration(12 * time.Hour)},
		Log:      Log{Level: "info", Format: "console"},
		Priority: Priority{Nice: -15},
	}
}

// Socket returns the path of the local API socket.
func (c *Config) Socket() string { return filepath.Join(c.RunDir, "clusterd.sock") }

// These are the default ports for connections between the workers of different nodes.
const (
	replicaPort = "7424"
	locksPort   = "7425"
)

// ReplicaAddr returns the address on which the storage worker listens for the storage workers of
// other nodes.
func (c *Config) ReplicaAddr() string {
	if c.Listen.Replica != "" {
		return c.Listen.Replica
	}
	return ReplicaOf(c.Listen.Raft)
}

// LocksAddr returns the address on which the locks worker listens for the locks workers of other
// nodes.
func (c *Config) LocksAddr() string {
	if c.Listen.Locks != "" {
		return c.Listen.Locks
	}
	return LocksOf(c.Listen.Raft)
}

// ReplicaOf returns the default replication address of the node with the given Raft address.
func ReplicaOf(raft string) string { return withPort(raft, replicaPort) }

// LocksOf returns the default address of the locks worker of the node with the given Raft address.
func LocksOf(raft string) string { return withPort(raft, locksPort) }

func withPort(raft, port string) string {
	host, _, err := net.SplitHostPort(raft)
	if err != nil {
		host = raft
	}
	return net.JoinHostPort(host, port)
}

// VolumeDir returns the directory that holds the volumes' files.
func (c *Config) VolumeDir() string {
	if c.Storage.Dir != "" {
		return c.Storage.Dir
	}
	return filepath.Join(c.DataDir, "volumes")
}

// RoleNames returns the enabled roles, in the order in which status shows them.
func (c *Config) RoleNames() []string {
	var r []string
	for _, e := range []struct {
		on   bool
		name string
	}{{c.Roles.Voter, "voter"}, {c.Roles.Storage, "storage"}, {c.Roles.Host, "host"}, {c.Roles.Witness, "witness"}} {
		if e.on {
			r = append(r, e.name)
		}
	}
	return r
}

// Error is one problem in a configuration file.
type Error struct {
	File string
	Line int // 0: unknown
	Key  string
	Msg  string
}

func (e *Error) Error() string {
	s := e.File
	if e.Line > 0 {
		s += ":" + strconv.Itoa(e.Line)
	}
	if e.Key != "" {
		s += ": " + e.Key
	}
	return printable.Shorten(s + ": " + e.Msg)
}

// Load reads and validates a file and fills in the defaults. The error joins every problem that was
// found, each with its line.
func Load(path string) (Config, error) {
	b, err := textfile.ReadFile(path, textfile.MaxConfig)
	if err != nil {
		return Config{}, fmt.Errorf("read configuration: %w", err)
	}
	return Parse(path, b)
}

// Parse is like Load, but takes the file's content. file is the name used in errors.
func Parse(file string, b []byte) (Config, error) {
	if IsClusterConf(b) {
		return fromClusterConf(file, b)
	}
	text, err := textfile.Decode(b)
	if err != nil {
		e := &Error{File: file, Msg: err.Error()}
		var te *textfile.Error
		if errors.As(err, &te) {
			e.Line = te.Line
		}
		return Config{}, e
	}
	if err := checkLimits(file, text); err != nil {
		return Config{}, err
	}
	c := Default()
	md, err := toml.Decode(text, &c)
	if err != nil {
		var pe toml.ParseError
		if errors.As(err, &pe) {
			return Config{}, &Error{File: file, Line: pe.Position.Line, Key: pe.LastKey,
				Msg: textfile.WithCause(pe.Message, text, pe.Position.Line)}
		}
		if m := typeRE.FindStringSubmatch(err.Error()); m != nil {
			n, _ := strconv.Atoi(m[1])
			return Config{}, &Error{File: file, Line: n, Key: m[2], Msg: m[3]}
		}
		return Config{}, fmt.Errorf("%s: %w", file, err)
	}
	lines := keyLines(text)
	var errs []error
	unknown := md.Undecoded()
	for i, k := range unknown {
		if i == maxErrors {
			errs = append(errs, &Error{File: file, Msg: fmt.Sprintf("and %d more unknown keys", len(unknown)-i)})
			break
		}
		key := k.String()
		msg := "unknown key"
		if s := nearest(key); s != "" {
			msg += "; did you mean " + s + "?"
		}
		errs = append(errs, &Error{File: file, Line: lines[key], Key: key, Msg: msg})
	}
	if c.Name == "" {
		if h, err := os.Hostname(); err == nil {
			c.Name, _, _ = strings.Cut(strings.ToLower(h), ".")
		}
	}
	c.normalize()
	for _, e := range c.check() {
		e.File, e.Line = file, lines[e.Key]
		errs = append(errs, e)
	}
	if len(errs) > 0 {
		return Config{}, errors.Join(errs...)
	}
	return c, nil
}

// nameRE is the same rule as members.ValidName. A node name appears in certificates and lock
// tables.
var nameRE = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,62}$`)

// Validate checks a configuration that was not read from a file.
func (c *Config) Validate() error {
	var errs []error
	for _, e := range c.check() {
		e.File = "configuration"
		errs = append(errs, e)
	}
	return errors.Join(errs...)
}

func (c *Config) check() (errs []*Error) {
	bad := func(key, format string, a ...any) {
		errs = append(errs, &Error{Key: key, Msg: fmt.Sprintf(format, a...)})
	}
	if !nameRE.MatchString(c.Name) {
		bad("name", "invalid name %q: must be 1 to 63 of the characters a-z, 0-9, '.', '_' and '-', "+
			"and start with a letter or digit", c.Name)
	}
	for _, p := range []struct{ key, v string }{{"data_dir", c.DataDir}, {"run_dir", c.RunDir}} {
		if !filepath.IsAbs(p.v) {
			bad(p.key, "%q is not an absolute path", p.v)
		}
	}
	if c.Storage.Dir != "" && !filepath.IsAbs(c.Storage.Dir) {
		bad("storage.dir", "%q is not an absolute path", c.Storage.Dir)
	}
	// sun_path holds 108 bytes, including the terminating NUL.
	if n := len(filepath.Join(c.RunDir, "clusterd-storage.sock")); n > 107 {
		bad("run_dir", "the path is %d bytes too long for the sockets in it (a socket path is limited to 107 bytes)", n-107)
	}
	oneOf := func(key, v string, of ...string) {
		for _, o := range of {
			if v == o {
				return
			}
		}
		bad(key, "invalid value %q: must be one of %s", v, strings.Join(of, ", "))
	}
	oneOf("profile", c.Profile, "fast", "normal", "wan")
	oneOf("storage.cache", c.Storage.Cache, "direct", "sync", "buffered")
	oneOf("log.level", c.Log.Level, "debug", "info", "warn", "error")
	oneOf("log.format", c.Log.Format, "console", "json")
	c.checkListen(bad)
	if why := initiatorNameProblem(c.ISCSI.InitiatorName); why != "" {
		bad("iscsi.initiator_name", "%q: %s", c.ISCSI.InitiatorName, why)
	}
	if c.Roles.Witness && (c.Roles.Storage || c.Roles.Host) {
		bad("roles.witness", "a witness only votes: set roles.storage and roles.host to false")
	}
	if c.Roles.Witness && !c.Roles.Voter {
		bad("roles.voter", "a witness must be a voter")
	}
	if c.Roles.Storage && len(c.Listen.ISCSI) == 0 {
		bad("listen.iscsi", "a storage node requires at least one portal")
	}
	if !c.Roles.Storage && !c.Roles.Host && !c.Roles.Voter {
		bad("roles.voter", "the node has no role: enable at least one of voter, storage and host")
	}
	c.checkTimes(bad)
	if !strings.HasPrefix(c.ISCSI.IQNPrefix, "iqn.") {
		bad("iscsi.iqn_prefix", "invalid prefix %q: must start with iqn.YYYY-MM.", c.ISCSI.IQNPrefix)
	}
	c.checkSelfFence(bad)
	c.checkWeb(bad)
	if c.Priority.Nice < -20 || c.Priority.Nice > 0 {
		bad("priority.nice", "invalid value %d: must be between -20 and 0", c.Priority.Nice)
	}
	return errs
}

// checkListen validates the listen addresses and the advertised address.
func (c *Config) checkListen(bad func(key, format string, a ...any)) {
	addr := func(key, v string) {
		h, p, err := net.SplitHostPort(v)
		if err != nil {
			bad(key, "invalid address %q: must be HOST:PORT", v)
			return
		}
		if n, err := strconv.Atoi(p); err != nil || n < 1 || n > 65535 {
			bad(key, "invalid address %q: the port must be between 1 and 65535", v)
		}
		if h != "" && net.ParseIP(h) == nil && !nameRE.MatchString(h) {
			bad(key, "invalid address %q: %q is neither an IP address nor a host name", v, h)
		}
	}
	addr("listen.api", c.Listen.API)
	addr("listen.raft", c.Listen.Raft)
	addr("listen.gossip", c.Listen.Gossip)
	addr("listen.arbiter", c.Listen.Arbiter)
	addr("listen.replica", c.ReplicaAddr())
	addr("listen.locks", c.LocksAddr())
	if c.Listen.Web != "" && c.Listen.Web != webOff {
		addr("listen.web", c.Listen.Web)
	}
	for _, a := range c.Listen.ISCSI {
		addr("listen.iscsi", a)
	}
	seen := map[string]string{}
	for _, l := range []struct{ key, v string }{{"listen.api", c.Listen.API}, {"listen.raft", c.Listen.Raft},
		{"listen.gossip", c.Listen.Gossip}, {"listen.replica", c.ReplicaAddr()}, {"listen.locks", c.LocksAddr()}} {
		if o := seen[l.v]; o != "" {
			bad(l.key, "address %q is already used by %s", l.v, o)
		}
		seen[l.v] = l.key
	}
	// A file from before the web console may use its default port, and must stay valid.
	if o := c.WebConflict(); o != "" && c.Listen.Web != "" {
		bad("listen.web", "address %q is already used by %s", c.Listen.Web, o)
	}
	if why := advertiseProblem(c.Listen.Advertise); why != "" {
		bad("listen.advertise", "%q: %s", c.Listen.Advertise, why)
	}
	if why := c.altProblem(); why != "" {
		bad("listen.advertise_alt", "%q: %s", c.Listen.AdvertiseAlt, why)
	}
}

func (c *Config) checkTimes(bad func(key, format string, a ...any)) {
	t := c.Times()
	if t.TTL < 500*time.Millisecond || t.TTL > time.Minute {
		bad("lease.ttl", "invalid value %v: must be between 500ms and 1m", t.TTL)
	}
	if t.Renew < 20*time.Millisecond || t.Renew > t.TTL/4 {
		bad("lease.renew", "invalid value %v: must be between 20ms and a quarter of the lease (%v), "+
			"so that the lease survives a lost renewal", t.Renew, t.TTL)
	}
	if t.TOrphan < 0 || t.TOrphan > 10*time.Minute {
		bad("lease.t_orphan", "invalid value %v: must be between 0s and 10m", t.TOrphan)
	}
	if w := c.Storage.WarnPercent; w < 0 || w > 99 {
		bad("storage.warn_percent", "invalid value %d: must be between 1 and 99, or 0 to disable the warning", w)
	}
	if n := c.Storage.ActivityLogGiB; n != 0 && (n < 16 || n > 16384) {
		bad("storage.activity_log_gib", "invalid value %d: must be between 16 and 16384, or 0 for the default", n)
	}
	if k := c.Storage.KeepDeleted.D(); k < 0 || k > 366*24*time.Hour {
		bad("storage.keep_deleted", "invalid value %v: must be between 0s and 8784h (one year)", k)
	}
	if h := c.Fence.HoldOut.D(); h < 0 || h > 10*time.Minute {
		bad("fence.hold_out", "invalid value %v: must be between 0s and 10m", h)
	}
	if n := c.ISCSI.NopInterval.D(); n < 100*time.Millisecond || n > time.Minute {
		bad("iscsi.nop_interval", "invalid value %v: must be between 100ms and 1m", n)
	}
	if n := c.ISCSI.NopTimeout.D(); n < 100*time.Millisecond || n > time.Minute {
		bad("iscsi.nop_timeout", "invalid value %v: must be between 100ms and 1m", n)
	}
}

// typeRE matches the parser's type errors, which are available only as text.
var typeRE = regexp.MustCompile(`^toml: line (\d+) \(last key "([^"]*)"\): (.*)$`)

var (
	tableRE = regexp.MustCompile(`^\s*\[\[?\s*([A-Za-z0-9_.-]+)\s*\]`)
	keyRE   = regexp.MustCompile(`^\s*([A-Za-z0-9_.-]+)\s*=`)
)

// keyLines returns the line number of each key, because the parser reports positions only for
// syntax errors. It handles only tables and bare keys, which is all that this file format uses.
func keyLines(text string) map[string]int {
	m := map[string]int{}
	table := ""
	for i, l := range strings.Split(text, "\n") {
		if t := tableRE.FindStringSubmatch(l); t != nil {
			table = t[1] + "."
			m[t[1]] = i + 1
		} else if k := keyRE.FindStringSubmatch(l); k != nil {
			m[table+k[1]] = i + 1
		}
	}
	return m
}
