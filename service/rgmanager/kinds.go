package rgmanager

import (
	"cmp"
	"net/netip"
	"path"
	"slices"
	"strings"

	"github.com/blockhouse-san/blockhouse/config/clusterconf"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

// kind describes how an rgmanager resource type is converted.
type kind struct {
	// to is the Blockhouse type. It is "-" if no resource is needed, and "" if there is no
	// equivalent, in which case text has advice.
	to     string
	params map[string]string // Blockhouse parameter by rgmanager attribute
	fixed  map[string]string
	silent string // attributes to ignore without a note (meaningless or always in effect)
	// more performs the conversions that the table cannot express. It returns false to omit the
	// resource.
	more func(m *maker, r *clusterconf.Resource, p map[string]string) bool
	text string
}

// common lists the attributes that all resource types have.
const common = "name service_name "

const mounts = "self_fence use_findmnt fsid "

var kinds = map[string]kind{
	"ip": {to: "ip", params: map[string]string{"address": "address"}, silent: "family sleeptime disable_rdisc",
		more: address},
	"fs":        {to: "fs", params: mount, silent: mounts, more: filesystem},
	"clusterfs": {to: "fs", params: mount, silent: mounts, more: filesystem},
	"netfs":     {to: "fs", params: mount, silent: mounts + "host export", more: share},
	"bind-mount": {to: "fs", params: map[string]string{"mountpoint": "directory", "source": "device"}, silent: mounts,
		fixed: map[string]string{"options": "bind"}},
	"script": {to: "script", params: map[string]string{"file": "path"}},
	"lvm": {to: "ocf:heartbeat:LVM-activate", params: map[string]string{"vg_name": "vgname", "lv_name": "lvname"},
		silent: "self_fence",
		fixed:  map[string]string{"vg_access_mode": "tagging"},
		text:   "volume_list in lvm.conf must exclude the volume group on every node"},
	"nfsserver": {to: "ocf:heartbeat:nfsserver", silent: "path nfspath statdport krbhost", more: nfsState},
	"nfsexport": {to: "-", silent: "device path fsid"}, // its children define the exports
	"nfsclient": {to: "ocf:heartbeat:exportfs",
		params: map[string]string{"target": "clientspec", "path": "directory", "fsid": "fsid", "options": "options"},
		silent: "svcname allow_recover use_cache", more: exported},
	"mysql": {to: "ocf:heartbeat:mysql", params: map[string]string{"config_file": "config"},
		silent: "listen_address mysqld_options", more: mysql},
	"apache": {to: "ocf:heartbeat:apache", params: map[string]string{"httpd": "httpd", "httpd_options": "options"},
		silent: "server_root config_file", more: apache},
	"samba":    {to: unit, silent: "config_file smbd_options nmbd_options", more: samba},
	"smb":      {to: unit, silent: "workgroup", more: samba},
	"tomcat-5": {to: unit, silent: "config_file tomcat_user catalina_options catalina_base", more: tomcat},
	"tomcat-6": {to: unit, silent: "config_file tomcat_user catalina_options catalina_base", more: tomcat},
	"named": {to: "ocf:heartbeat:named", params: map[string]string{"config_file": "named_config",
		"named_options": "named_options"}, silent: "named_sdb named_working_dir"},
	"vm": {to: "ocf:heartbeat:VirtualDomain",
		silent: "use_virsh path xmlfile hypervisor hypervisor_uri " + placement, more: guest},

	"checkquorum": {to: "-"},
	"drbd": {text: "DRBD is not supported, because the cluster replicates its own volumes: " +
		"create a volume (clusteradm volume create), copy the data to it, and use its disk as the filesystem's device"},
	"service": {text: "nested services are not supported: move the inner service's resources into this service, " +
		"or use depend"},
}

var mount = map[string]string{"mountpoint": "directory", "device": "device", "fstype": "fstype", "options": "options"}

const (
	// unit is Blockhouse's agent for systemd units (packaging/ocf/systemd).
	unit = "ocf:blockhouse:systemd"
	// placement lists the attributes of a virtual machine that apply to it as a service.
	placement = "domain autostart exclusive recovery depend depend_mode max_restarts restart_expire_time priority"
)

// agents maps rgmanager types to the equivalent OCF agents, whose parameters differ from
// rgmanager's.
var agents = map[string]string{"openldap": "slapd", "postgres-8": "pgsql", "oracledb": "oracle",
	"orainstance": "oracle", "oralistener": "oralsnr",
	"SAPInstance": "SAPInstance", "SAPDatabase": "SAPDatabase", "ASEHAagent": "sybaseASE", "lvm_by_lv": "LVM-activate",
	"lvm_by_vg": "LVM-activate"}

// Becomes describes what an rgmanager resource type is converted to.
func Becomes(kind string) string {
	k, known := kinds[kind]
	switch {
	case kind == "service":
		return "service"
	case known && k.to == "-":
		return "nothing, because it is not needed"
	case known && k.to != "":
		return k.to
	}
	return "not supported: " + cannotText(kind)
}

func cannotText(kind string) string {
	if a := agents[kind]; a != "" {
		return "the OCF agent has different parameters: " +
			"add the service with " + advice.Run("service add NAME --ocf heartbeat:%s,KEY=VALUE", a)
	}
	if text := kinds[kind].text; text != "" {
		return text
	}
	return "no equivalent resource agent is available: write an init script, and use a <script> resource instead"
}

// resource converts an rgmanager resource. It returns at most one resource.
func (m *maker) resource(r *clusterconf.Resource) []service.Resource {
	if r == m.tree && r.Type == "service" {
		return nil
	}
	if r.Type == foreign && r.Get("type") != "" {
		return []service.Resource{own(r)}
	}
	k, known := kinds[r.Type]
	if !known || k.to == "" {
		m.cannot(r.Line, r.ID(), cannotText(r.Type))
		return nil
	}
	if r != m.tree {
		for _, a := range r.Policy {
			m.subtree(r, a)
		}
	}

	out := service.Resource{Type: k.to, Name: r.Name, Params: map[string]string{}}
	if n := r.Get("name"); n != "" { // an address has a name only in a file that Write produced
		out.Name = n
	}
	for a, v := range k.fixed {
		out.Params[a] = v
	}
	silent := strings.Fields(common + k.silent)
	for _, a := range r.Attrs {
		switch ours := k.params[a.Name]; {
		case ours != "" && a.Value != "":
			out.Params[ours] = a.Value
		case ours == "" && !slices.Contains(silent, a.Name):
			m.leftOut(r, a)
		}
	}
	if k.text != "" {
		m.say(r.Line, clusterconf.Changed, r.ID(), k.text)
	}
	if k.more != nil && !k.more(m, r, out.Params) || k.to == "-" {
		return nil
	}
	if dir, name := path.Split(out.Params["path"]); out.Type == "script" && dir == "/etc/init.d/" {
		// Debian's scripts in that directory delegate to systemd, and only the unit agent can
		// supervise what systemd starts.
		out.Type, out.Params = unit, map[string]string{"unit": name + ".service"}
		m.say(r.Line, clusterconf.Changed, r.ID(),
			"becomes the systemd unit "+name+".service, which must not start at boot: run "+
				advice.Shell("systemctl disable %s", name))
	}
	return []service.Resource{out}
}

// leftOut adds a note about an attribute that has no effect in Blockhouse.
func (m *maker) leftOut(r *clusterconf.Resource, a clusterconf.Attr) {
	text := "has no effect in Blockhouse"
	off := slices.Contains([]string{"", "0", "no", "off", "false"}, strings.ToLower(a.Value))
	switch a.Name {
	case "monitor_link", "force_unmount":
		if !off || a.Value == "" || r.Type == "clusterfs" {
			return
		}
		text = "this option is always on in Blockhouse"
	case "no_unmount", "quick_status", "nfsrestart", "nfslock", "hardrecovery", "nfs_client_cache":
		if off {
			return
		}
		text = "this option is always off in Blockhouse"
	case "shutdown_wait", "startup_wait":
		if off {
			return
		}
		text = "the agent's timeout applies; change it with clusteradm service edit --start-timeout or --stop-timeout"
	case "prefer_interface":
		text = "the address is added to the interface that is in the same subnet"
	case "force_fsck":
		if !on(a.Value) {
			return
		}
		text = "fsck is not run before a mount; the filesystem replays its journal instead"
	case "migrate", "migration_mapping", "migration_uri", "migrate_options", "tunnelled":
		text = "live migration is not supported: a virtual machine is shut down and restarted when it moves"
	}
	if secret.Evident(r.Type, a.Name, a.Value) {
		a.Value = secret.Mask
	}
	m.say(r.Line, clusterconf.Ignored, r.ID()+": "+a.Name+"="+a.Value, text)
}

func address(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	text, _, _ := strings.Cut(p["address"], "/")
	if _, err := netip.ParseAddr(text); err != nil {
		m.cannot(r.Line, r.ID(), "needs an IPv4 or IPv6 address")
	}
	return true
}

// filesystem converts a filesystem resource. It rewrites LABEL= and UUID= as device paths, which is
// how the cluster identifies disks.
func filesystem(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	p["directory"] = path.Clean(p["directory"])
	for label, dir := range map[string]string{"LABEL=": "by-label", "UUID=": "by-uuid"} {
		if name, ok := strings.CutPrefix(p["device"], label); ok {
			p["device"] = "/dev/disk/" + dir + "/" + strings.Trim(name, `"`)
		}
	}
	if p["fstype"] == "gfs" {
		p["fstype"] = "gfs2"
		m.say(r.Line, clusterconf.Changed, r.ID()+": fstype=gfs",
			"current kernels cannot mount GFS1: the filesystem must be converted to GFS2")
	}
	if r.Type == "clusterfs" && !on(r.Get("force_unmount")) {
		m.say(r.Line, clusterconf.Changed, r.ID(), "is unmounted when the service stops, and must not be mounted by /etc/fstab")
	}
	return true
}

func share(_ *maker, r *clusterconf.Resource, p map[string]string) bool {
	p["directory"], p["device"] = path.Clean(p["directory"]), r.Get("host")+":"+r.Get("export")
	if p["fstype"] = cmp.Or(strings.ToLower(p["fstype"]), "nfs"); p["fstype"] == "cifs" {
		p["device"] = "//" + r.Get("host") + "/" + strings.TrimLeft(r.Get("export"), "/")
	}
	return true
}

func exported(_ *maker, _ *clusterconf.Resource, p map[string]string) bool {
	p["directory"] = path.Clean(p["directory"])
	return true
}

// nfsState puts the lock state of an NFS server on the filesystem that moves with the service.
func nfsState(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	dir, below := r.Get("path"), r.Get("nfspath")
	if dir == "" {
		m.cannot(r.Line, r.ID(), "must be nested in the filesystem that it exports, because the NFS state is stored there")
		return false
	}
	if below == "" {
		below = ".clumanager/nfs"
	}
	p["nfs_shared_infodir"] = path.Join(dir, below)
	for _, x := range m.tree.Starts() {
		if x.Type == "ip" && p["nfs_ip"] == "" {
			p["nfs_ip"], _, _ = strings.Cut(x.Name, "/")
		}
	}
	return true
}

// original has the default paths of the systems that ran rgmanager.
var original = distro.RHEL.Layout()

// localFile returns the configuration file that a resource uses on this distribution. If the resource
// names the original default and the local default differs, it returns the local one and adds a note.
func (m *maker) localFile(r *clusterconf.Resource, file, originalDefault, localDefault string) string {
	if file != originalDefault || file == localDefault {
		return file
	}
	m.say(r.Line, clusterconf.Changed, r.ID(), "reads "+m.layout.Name+"'s "+localDefault)
	return localDefault
}

func samba(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	p["unit"] = m.layout.SambaUnit
	m.say(r.Line, clusterconf.Changed, r.ID(), "runs "+m.layout.Name+"'s smbd with /etc/samba/smb.conf")
	return true
}

func tomcat(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	p["unit"] = m.layout.TomcatUnit
	m.say(r.Line, clusterconf.Changed, r.ID(), "runs "+m.layout.Name+"'s Tomcat with "+m.layout.TomcatBase)
	return true
}

func mysql(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	p["config"] = m.localFile(r, cmp.Or(p["config"], original.MySQLConfig), original.MySQLConfig, m.layout.MySQLConfig)
	var more []string
	if a := r.Get("listen_address"); a != "" {
		more = append(more, "--bind-address="+a)
	}
	if o := r.Get("mysqld_options"); o != "" {
		more = append(more, o)
	}
	if len(more) > 0 {
		p["additional_parameters"] = strings.Join(more, " ")
	}
	return true
}

func apache(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	root, file := r.Get("server_root"), r.Get("config_file")
	if root == "" {
		root = "/etc/httpd"
	}
	if file == "" {
		file = "conf/httpd.conf"
	}
	if !path.IsAbs(file) {
		file = path.Join(root, file)
	}
	p["configfile"] = m.localFile(r, file, original.ApacheConfig, m.layout.ApacheConfig)
	return true
}

// guest converts a virtual machine by locating its definition file.
func guest(m *maker, r *clusterconf.Resource, p map[string]string) bool {
	file := r.Get("xmlfile")
	if file == "" {
		dir, _, _ := strings.Cut(r.Get("path"), ":") // a colon-separated list, like PATH
		if dir == "" {
			dir = "/etc/libvirt/qemu"
		}
		file = path.Join(dir, r.Name+".xml")
		m.say(r.Line, clusterconf.Changed, r.ID(), "uses the domain definition "+file+", which must exist on every node")
	}
	p["config"] = file
	if h := r.Get("hypervisor_uri"); h != "" && h != "auto" {
		p["hypervisor"] = h
	}
	return true
}
