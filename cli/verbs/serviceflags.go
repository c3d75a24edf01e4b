package verbs

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/quantity"
	"github.com/blockhouse-san/blockhouse/internal/text/redact"
)

// serviceActions are the actions that have a timeout, in the order of api.ServiceTimeouts.
var serviceActions = [...]string{"start", "stop", "check"}

// noValue is --mariadb or --mysql without a value.
const noValue = "-"

// serviceFlags are the options of `service add` and `service edit`.
type serviceFlags struct {
	set *pflag.FlagSet
	// readSecret returns the line in a file, or on the standard input for "-".
	readSecret func(file string) (string, error)

	ips, mounts, scripts, units, agents, mariadb, mysql []string
	// These may be given once. They are lists, so that a repetition is refused and not ignored.
	device, dir, volume, mkfs, fstype, options, link []string

	params, secrets, unset, remove, order []string
	series                                []string
	timeouts                              [len(serviceActions)][]string

	nodes, prefer, after, apart, with []string
	recovery                          string
	maxRestarts, priority             int
	window, interval                  time.Duration
	failback, exclusive, noProbe      bool
}

func (s *serviceFlags) register(f *pflag.FlagSet) {
	s.set = f
	f.StringSliceVar(&s.ips, "ip", nil, "add a floating IPv4 or IPv6 `ADDRESS` that moves with the service")
	f.StringArrayVar(&s.link, "interface", nil,
		"network `INTERFACE` for the addresses in --ip (default: the interface on their network)")
	f.StringArrayVar(&s.volume, "volume", nil, "attach this `VOLUME` on the node that runs the service")
	f.StringArrayVar(&s.device, "device", nil, "use this shared `DISK`, which every node of the service must be able to access")
	f.StringArrayVar(&s.dir, "fs", nil, "mount --volume or --device on this `DIRECTORY`")
	f.StringArrayVar(&s.mounts, "mount", nil, "mount a volume or a disk, given as `SOURCE=DIRECTORY`; may be repeated")
	f.StringArrayVar(&s.mkfs, "mkfs", nil, "create a filesystem of this `TYPE` on each empty volume: ext4 or xfs")
	f.StringArrayVar(&s.fstype, "fstype", nil, "filesystem `TYPE` of the disks, if mount cannot detect it")
	f.StringArrayVar(&s.options, "mount-options", nil, "mount(8) `OPTIONS` for the filesystems that this command adds")
	f.StringArrayVar(&s.mariadb, "mariadb", nil, "run a MariaDB server; --mariadb=KEY=VALUE also sets an option of mariadbd")
	f.StringArrayVar(&s.mysql, "mysql", nil, "run a MySQL server; --mysql=KEY=VALUE also sets an option of mysqld")
	f.Lookup("mariadb").NoOptDefVal, f.Lookup("mysql").NoOptDefVal = noValue, noValue
	f.StringArrayVar(&s.series, "series", nil,
		"allow the database to run with this release series of its server, given as `[RESOURCE=]SERIES`, such as 11.8")
	f.StringArrayVar(&s.scripts, "script", nil, "run the init script at this `PATH`; use --systemd for a script in /etc/init.d")
	f.StringArrayVar(&s.units, "systemd", nil, "run this systemd `UNIT`, such as smbd; the unit must not be enabled at boot")
	f.StringArrayVar(&s.agents, "ocf", nil, "run an OCF agent, given as `PROVIDER:AGENT[,KEY=VALUE...]`")
	f.StringArrayVar(&s.params, "set", nil, "set a parameter, given as `RESOURCE:KEY=VALUE`; the value may contain commas")
	f.StringArrayVar(&s.secrets, "secret-file", nil,
		"read a secret parameter from a file, given as `RESOURCE:KEY=FILE` (- is standard input)")
	f.StringSliceVar(&s.order, "order", nil, "start the resources in this order; `NAMES` must list all resources")
	for i, action := range serviceActions {
		f.StringArrayVar(&s.timeouts[i], action+"-timeout", nil,
			"set the "+action+" timeout of one resource or of all resources, given as `[RESOURCE=]DURATION`; "+
				"0 restores the default")
	}
	f.DurationVar(&s.interval, "check-interval", 0, "interval between health checks (default 10s)")
	f.StringVar(&s.recovery, "recovery", "",
		"action after a failed health check: restart (default), relocate, disable or restart-disable")
	f.IntVar(&s.maxRestarts, "max-restarts", 0,
		"maximum number of restarts on one node before the service moves to another node")
	f.DurationVar(&s.window, "restart-window", 0,
		"period in which --max-restarts counts restarts (default: until the next \"service start\")")
	f.StringSliceVar(&s.nodes, "nodes", nil, "run the service only on these `NODES`, in order of preference")
	f.StringSliceVar(&s.prefer, "prefer", nil, "prefer these `NODES`, in this order; other nodes may also run the service")
	f.BoolVar(&s.failback, "failback", false, "move the service back when a more preferred node returns")
	f.StringSliceVar(&s.after, "after", nil, "start after these `SERVICES`, and stop before them")
	f.StringArrayVar(&s.with, "with", nil, "run on the same node as this `SERVICE`, and start after it")
	f.StringSliceVar(&s.apart, "apart-from", nil, "never share a node with these `SERVICES`")
	f.BoolVar(&s.exclusive, "exclusive", false, "never share a node with any other service")
	f.IntVar(&s.priority, "priority", 0, "placement priority; services with a lower number are placed first")
	f.BoolVar(&s.noProbe, "no-probe", false,
		"skip the checks for running instances, missing disks and invalid agent parameters on the nodes")
}

// given returns value if the flag is on the command line, and nil otherwise.
func given[T any](s *serviceFlags, flag string, value *T) *T {
	if !s.set.Changed(flag) {
		return nil
	}
	return value
}

// edit returns the change that the flags describe, for a service with the existing resources.
func (s *serviceFlags) edit(existing []api.ServiceResource) (api.ServiceEdit, error) {
	q := api.ServiceEdit{Remove: s.remove, Order: s.order,
		Nodes: given(s, "nodes", &s.nodes), Failback: given(s, "failback", &s.failback),
		Policy: api.ServicePolicy{Prefer: given(s, "prefer", &s.prefer), Recovery: given(s, "recovery", &s.recovery),
			MaxRestarts: given(s, "max-restarts", &s.maxRestarts), RestartWindow: given(s, "restart-window", &s.window),
			Interval: given(s, "check-interval", &s.interval), Exclusive: given(s, "exclusive", &s.exclusive),
			Priority: given(s, "priority", &s.priority), After: given(s, "after", &s.after),
			With:      given(s, "with", new(strings.Join(s.with, ""))),
			ApartFrom: given(s, "apart-from", &s.apart), NoProbe: given(s, "no-probe", &s.noProbe)}}
	if len(s.with) > 1 {
		return q, fmt.Errorf("--with is given %d times: a service can be colocated with only one service, "+
			"which can in turn use --with", len(s.with))
	}
	for _, text := range s.series {
		resource, series, named := strings.Cut(text, "=")
		if !named {
			resource, series = "", text
		}
		q.Series = append(q.Series, api.ServiceSeries{Resource: resource, Series: series})
	}
	b := &editBuilder{q: &q, kept: slices.DeleteFunc(slices.Clone(existing), func(r api.ServiceResource) bool {
		return slices.Contains(s.remove, r.Name) || slices.Contains(s.remove, r.Type+":"+r.Name)
	})}
	for _, step := range []func(*editBuilder) error{s.addAddresses, s.addData, s.addDatabase, s.addPrograms,
		s.setParams, s.setTimeouts} {
		if err := step(b); err != nil {
			return q, err
		}
	}
	return q, nil
}

// editBuilder adds resources to an edit.
type editBuilder struct {
	q    *api.ServiceEdit
	kept []api.ServiceResource // the existing resources that the edit does not remove
}

// all returns the resources that the service has after the edit, as far as it is built.
func (b *editBuilder) all() []api.ServiceResource { return slices.Concat(b.kept, b.q.Add) }

// add adds a resource. If its name is taken, it gets a number.
func (b *editBuilder) add(kind, base string, params map[string]string) {
	name := base
	for n := 2; slices.ContainsFunc(b.all(), func(r api.ServiceResource) bool { return r.Name == name }); n++ {
		name = base + "-" + strconv.Itoa(n)
	}
	b.q.Add = append(b.q.Add, api.ServiceResource{Type: kind, Name: name, Params: params})
}

// addAddresses adds the IP addresses.
func (s *serviceFlags) addAddresses(b *editBuilder) error {
	if len(s.link) > 1 || len(s.link) == 1 && len(s.ips) == 0 {
		return errors.New("--interface requires --ip and may be given only once; to set it for a single address, " +
			"use --set RESOURCE:interface=NAME")
	}
	for _, ip := range s.ips {
		params := map[string]string{"address": ip}
		if len(s.link) == 1 {
			params["interface"] = s.link[0]
		}
		b.add("ip", "ip-"+strings.NewReplacer("/", "-", ":", "-").Replace(ip), params)
	}
	return nil
}

// addData adds the volumes and the filesystems.
func (s *serviceFlags) addData(b *editBuilder) error {
	value := map[string]string{}
	for flag, values := range map[string][]string{"device": s.device, "fs": s.dir, "volume": s.volume, "mkfs": s.mkfs,
		"fstype": s.fstype, "mount-options": s.options} {
		if len(values) > 1 {
			return fmt.Errorf("--%s is given %d times: use --mount for more filesystems, "+
				"and --set for their parameters", flag, len(values))
		}
		value[flag] = strings.Join(values, "")
	}
	dir, device, volume := value["fs"], value["device"], value["volume"]
	switch {
	case device != "" && volume != "":
		return errors.New("--device and --volume cannot be used together")
	case dir == "" && device != "":
		return errors.New("--device needs --fs, the directory on which it is mounted")
	case dir != "" && device == "" && volume == "":
		return errors.New("--fs needs --volume or --device")
	}
	used := map[string]bool{}
	add := func(kind, name, dir, device, volume string) {
		params := map[string]string{}
		take := func(key, flag string, applies bool) {
			if applies && value[flag] != "" {
				params[key], used[flag] = value[flag], true
			}
		}
		for key, v := range map[string]string{"directory": dir, "device": device, "volume": volume} {
			if v != "" {
				params[key] = v
			}
		}
		take("mkfs", "mkfs", volume != "")
		take("fstype", "fstype", device != "")
		take("options", "mount-options", dir != "")
		b.add(kind, name, params)
	}
	if dir != "" {
		add("fs", "fs", dir, device, volume)
	} else if volume != "" {
		add("volume", "volume", "", "", volume)
	}
	for _, m := range s.mounts {
		i := strings.Index(m, "=/")
		if i <= 0 {
			return fmt.Errorf("invalid --mount %q: must be VOLUME=/DIRECTORY or DISK=/DIRECTORY", m)
		}
		source, dir := m[:i], filepath.Clean(m[i+1:])
		if strings.ContainsAny(source, "/=") { // no volume has such a name
			add("fs", "fs-"+filepath.Base(dir), dir, source, "")
		} else {
			add("fs", "fs-"+filepath.Base(dir), dir, "", source)
		}
	}
	for _, need := range [][2]string{{"mkfs", "--volume"}, {"fstype", "--device"}, {"mount-options", "--fs"}} {
		if value[need[0]] != "" && !used[need[0]] {
			return fmt.Errorf("--%s needs %s or --mount; for an existing filesystem, use --set", need[0], need[1])
		}
	}
	return nil
}

// addDatabase adds a database server, or sets options of the existing one.
func (s *serviceFlags) addDatabase(b *editBuilder) error {
	kind, options := "mariadb", s.mariadb
	switch {
	case len(s.mariadb) > 0 && len(s.mysql) > 0:
		return errors.New("--mariadb and --mysql cannot be used together: create a separate service for each")
	case len(s.mysql) > 0:
		kind, options = "mysql", s.mysql
	case len(options) == 0:
		return nil
	}
	params, err := databaseOptions(kind, options)
	if err != nil {
		return err
	}
	var dir string
	var addresses []string
	for _, r := range b.all() {
		switch r.Type {
		case kind:
			for _, key := range slices.Sorted(maps.Keys(params)) {
				b.q.Params = append(b.q.Params, api.ServiceParam{Resource: r.Name, Key: key, Value: new(params[key])})
			}
			return nil
		case "mariadb", "mysql":
			return fmt.Errorf("the service already has a %s server: use --%s", r.Type, r.Type)
		case "fs":
			dir = cmp.Or(dir, r.Params["directory"])
		case "ip":
			address, _, _ := strings.Cut(r.Params["address"], "/")
			addresses = append(addresses, address)
		}
	}
	if dir == "" {
		return fmt.Errorf("--%s needs --fs, because the database files must move with the service", kind)
	}
	params["datadir"] = cmp.Or(params["datadir"], strings.TrimSuffix(dir, "/")+"/mysql")
	if len(addresses) > 0 {
		params["bind-address"] = cmp.Or(params["bind-address"], join(addresses))
	}
	b.add(kind, kind, params)
	return nil
}

// databaseOptions converts KEY and KEY=VALUE into parameters. An empty parameter is an option
// without a value. A repeated option or an empty value becomes a list with one value per line.
func databaseOptions(kind string, options []string) (map[string]string, error) {
	params, values := map[string]string{}, map[string][]string{}
	for _, option := range options {
		if option == noValue {
			continue
		}
		key, value, hasValue := strings.Cut(strings.TrimPrefix(option, "--"), "=")
		if key = strings.ReplaceAll(key, "_", "-"); key == "" || strings.Contains(value, "\n") {
			return nil, fmt.Errorf("invalid --%s=%s: must be KEY=VALUE on one line", kind, key)
		}
		if _, seen := params[key]; seen && hasValue != (values[key] != nil) {
			return nil, fmt.Errorf("--%s=%s is given both with and without a value", kind, key)
		}
		params[key] = value
		if hasValue {
			if values[key] = append(values[key], value); len(values[key]) > 1 || value == "" {
				params[key] = strings.Join(values[key], "\n") + "\n"
			}
		}
	}
	return params, nil
}

// addPrograms adds the scripts, the systemd units and the OCF agents.
func (s *serviceFlags) addPrograms(b *editBuilder) error {
	for _, script := range s.scripts {
		b.add("script", script[strings.LastIndexByte(script, '/')+1:], map[string]string{"path": script})
	}
	for _, unit := range s.units {
		b.add("ocf:blockhouse:systemd", unit, map[string]string{"unit": unit})
	}
	for _, text := range s.agents {
		words, params, last := strings.Split(text, ","), map[string]string{}, ""
		for _, word := range words[1:] {
			key, value, ok := strings.Cut(word, "=")
			_, repeated := params[key]
			switch {
			case !ok && last != "": // the comma belongs to the value, as in options=rw,noatime
				params[last] += "," + word
			case !ok:
				return fmt.Errorf("invalid --ocf %s: the text after the first comma must be KEY=VALUE", words[0])
			case repeated:
				return fmt.Errorf("--ocf %s: %s is given twice", words[0], key)
			default:
				params[key], last = value, key
			}
		}
		agent := words[0]
		if strings.Count(agent, ":") == 2 {
			agent = strings.TrimPrefix(agent, "ocf:")
		}
		b.add("ocf:"+agent, agent[strings.LastIndexByte(agent, ':')+1:], params)
	}
	return nil
}

// setParams adds --set, --secret-file and --unset. Its errors do not quote a value, which may be
// secret.
func (s *serviceFlags) setParams(b *editBuilder) error {
	assignments := len(s.params) + len(s.secrets)
	for i, text := range slices.Concat(s.params, s.secrets, s.unset) {
		name, value, hasValue := strings.Cut(text, "=")
		colon := strings.LastIndexByte(name, ':')
		if colon <= 0 || colon == len(name)-1 || hasValue != (i < assignments) {
			return fmt.Errorf("invalid parameter %q: --set takes RESOURCE:KEY=VALUE, --secret-file takes RESOURCE:KEY=FILE, "+
				"and --unset takes RESOURCE:KEY", name)
		}
		p := api.ServiceParam{Resource: name[:colon], Key: name[colon+1:], Secret: hasValue && i >= len(s.params)}
		if p.Secret {
			if value == "" {
				return fmt.Errorf("--secret-file %s=: the file name is missing; specify a file, or - for standard input", name)
			}
			var err error
			if value, err = s.readSecret(value); err != nil {
				return err
			}
			if value == redact.Mask {
				return fmt.Errorf("--secret-file %s: the file contains %s, which is the mask that commands show in place of "+
					"a secret; put the real value into the file", name, redact.Mask)
			}
		}
		if hasValue {
			p.Value = &value
		}
		if slices.ContainsFunc(b.q.Params,
			func(o api.ServiceParam) bool { return o.Resource == p.Resource && o.Key == p.Key }) {
			return fmt.Errorf("the parameter %s is given twice", name)
		}
		b.q.Params = append(b.q.Params, p)
	}
	return nil
}

// setTimeouts adds the timeouts. One for a single resource overrides one for all.
func (s *serviceFlags) setTimeouts(b *editBuilder) error {
	for i, action := range serviceActions {
		for _, text := range s.timeouts[i] {
			t := api.ServiceTimeout{Action: action}
			limit := text
			if name, rest, found := strings.Cut(text, "="); found {
				t.Resource, limit = name, rest
			}
			var err error
			if t.Limit, err = quantity.Duration(limit); err != nil || quantity.MayMeanMonths(limit) {
				return fmt.Errorf("invalid --%s-timeout %q: must be a duration such as 90s or 10m, "+
					"or RESOURCE=DURATION", action, text)
			}
			if t.Resource == "" {
				b.q.Timeouts = slices.Insert(b.q.Timeouts, 0, t)
			} else {
				b.q.Timeouts = append(b.q.Timeouts, t)
			}
		}
	}
	return nil
}
