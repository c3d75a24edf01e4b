package verbs

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
)

func init() { noun((*app).serviceCmd) }

func serviceView() view[api.Service] {
	return view[api.Service]{
		kind: "Service",
		name: func(s api.Service) string { return s.Name },
		cols: []col[api.Service]{
			{head: "SERVICE", cell: func(s api.Service) string { return s.Name }},
			{head: "STATE", state: true, cell: func(s api.Service) string {
				if s.Frozen {
					return s.State + " (frozen)"
				}
				return s.State
			}},
			{head: "NODE", cell: func(s api.Service) string { return dash(s.Node) }},
			{head: "RESOURCES", cell: func(s api.Service) string {
				var out []string
				for _, r := range s.Resources {
					out = append(out, r.Type+":"+r.Name)
				}
				return dash(join(out))
			}},
			{head: "WHY", cell: func(s api.Service) string { return dash(s.Why) }},
			{head: "NODES", wide: true, cell: func(s api.Service) string { return dash(join(s.Nodes)) }},
			{head: "LAST FAILURE", wide: true, cell: func(s api.Service) string {
				if len(s.Failures) == 0 {
					return "-"
				}
				return s.Failures[len(s.Failures)-1]
			}},
			{head: "NEXT", wide: true, cell: func(s api.Service) string { return dash(s.Next) }},
		},
	}
}

func servicePath(name string) string { return api.PathServices + "/" + url.PathEscape(name) }

// serviceWait asks until a service is as it should be, and prints it. One that cannot become so
// is an error with its reason.
func (a *app) serviceWait(ctx context.Context, name string, done func(api.Service) bool) error {
	s, err := a.serviceUntil(ctx, name, done)
	if err != nil {
		return err
	}
	return printOne(a, s, serviceView())
}

func (a *app) serviceUntil(ctx context.Context, name string, done func(api.Service) bool) (api.Service, error) {
	for {
		s, err := get[api.Service](ctx, a, servicePath(name))
		if err != nil || done(s) {
			return s, err
		}
		if idles(s) {
			next := cmp.Or(s.Next, "clusteradm service show "+name)
			if s.For == api.ForNode && next == "clusteradm service start "+name {
				next += ", when that is mended" // it may be what was just typed
			}
			if s.State == api.ServiceDisabled { // its reason says so
				return s, api.Errorf(api.CodeInternal, next, "service %s does not run: %s", name, s.Why)
			}
			return s, api.Errorf(api.CodeInternal, next, "service %s is %s: %s", name, s.State, s.Why)
		}
		select {
		case <-time.After(200 * time.Millisecond):
		case <-ctx.Done():
			return s, api.Errorf(api.CodeTimeout, "clusteradm service show "+name,
				"service %s is still %s: %s; the cluster keeps trying", name, s.State, dash(s.Why))
		}
	}
}

// idles tells whether nothing happens to a service until somebody does something.
func idles(s api.Service) bool {
	switch s.For {
	case api.ForPerson, api.ForStart, api.ForThaw, api.ForUnlock, api.ForNode:
		return true
	}
	return s.State == api.ServiceStuck
}

// serviceMove moves a service. If it cannot go there, it is not to do so later, when nobody thinks of it.
func (a *app) serviceMove(ctx context.Context, name, node string) error {
	was, err := post[api.Service](ctx, a, servicePath(name), api.ServiceChange{To: node})
	if err != nil {
		return err
	}
	s, err := a.serviceUntil(ctx, name, func(s api.Service) bool {
		return runs(s) && (s.Node == node || s.For == api.ForNode || s.Run != was.Run && len(s.Failures) > 0)
	})
	if err != nil {
		return err
	}
	if s.Node == node {
		return printOne(a, s, serviceView())
	}
	if _, err := post[api.Service](ctx, a, servicePath(name), api.ServiceChange{To: s.Node}); err != nil {
		return err
	}
	why := s.Why
	if why == "" {
		why = s.Failures[len(s.Failures)-1]
	}
	return api.Errorf(api.CodeConflict, "clusteradm service show "+name,
		"service %s runs on %s, not on %s: %s", name, s.Node, node, why)
}

func (a *app) serviceChange(ctx context.Context, name string, c api.ServiceChange, done func(api.Service) bool) error {
	if _, err := post[api.Service](ctx, a, servicePath(name), c); err != nil {
		return err
	}
	return a.serviceWait(ctx, name, done)
}

func runs(s api.Service) bool { return s.State == api.ServiceStarted }

func (a *app) serviceCmd() *cobra.Command {
	yes, no := true, false
	list := a.verb("list", "list the services, and why one does not run", func(ctx context.Context, _ []string) error {
		l, err := get[api.List[api.Service]](ctx, a, api.PathServices)
		if err != nil {
			return err
		}
		return printList(a, l, serviceView())
	})
	show := a.verb("show NAME", "show a service", func(ctx context.Context, args []string) error {
		s, err := get[api.Service](ctx, a, servicePath(args[0]))
		if err != nil {
			return err
		}
		return printOne(a, s, serviceView())
	})
	start := a.verb("start NAME", "let a service run", func(ctx context.Context, args []string) error {
		return a.serviceChange(ctx, args[0], api.ServiceChange{Disabled: &no}, runs)
	})
	start.Long = "Let a service run that was stopped. It forgets where the service has failed."
	stop := a.verb("stop NAME", "stop a service, until it is started again", func(ctx context.Context, args []string) error {
		return a.serviceChange(ctx, args[0], api.ServiceChange{Disabled: &yes}, func(s api.Service) bool { return s.Node == "" })
	})
	move := a.verb("move NAME NODE", "move a service to another node", func(ctx context.Context, args []string) error {
		return a.serviceMove(ctx, args[0], args[1])
	})
	move.Long = "Move a service to another node, once: it may leave it again as it might have without.\n" +
		"With --failback it returns when a better node has been away and is back."
	restart := a.verb("restart NAME", "stop a service and start it on the same node", func(ctx context.Context, args []string) error {
		was, err := get[api.Service](ctx, a, servicePath(args[0]))
		if err != nil {
			return err
		}
		return a.serviceChange(ctx, args[0], api.ServiceChange{Restart: true}, func(s api.Service) bool {
			return runs(s) && s.Run != was.Run
		})
	})
	var off bool
	freeze := a.verb("freeze NAME", "leave a service alone, whatever happens", func(ctx context.Context, args []string) error {
		on := !off
		s, err := post[api.Service](ctx, a, servicePath(args[0]), api.ServiceChange{Frozen: &on})
		if err != nil {
			return err
		}
		return printOne(a, s, serviceView())
	})
	freeze.Long = `Leave a service alone, for work on it by hand: it is neither started, stopped nor
moved, also when its node is lost. --off ends that.`
	freeze.Flags().BoolVar(&off, "off", false, "look after it again")
	rm := a.verb("remove NAME", "forget a service that is stopped", func(ctx context.Context, args []string) error {
		d, err := a.delete(ctx, servicePath(args[0]))
		if err != nil {
			return err
		}
		return a.printDone(d, "service "+args[0]+" is removed")
	})
	names := complete(a, api.PathServices, func(s api.Service) string { return s.Name })
	for _, c := range []*cobra.Command{show, start, stop, move, restart, freeze, rm} {
		c.ValidArgsFunction = names
	}
	all := []*cobra.Command{alias(list, "ls"), show, a.patient(a.serviceAddCmd()), alias(start, "enable"), alias(stop, "disable"), move, restart, freeze,
		alias(rm, "rm", "delete"), a.servicePlanCmd()}
	return a.group(&cobra.Command{Use: "service", Short: "services that move between nodes", Aliases: []string{"services"}}, append(all, a.serviceOrders()...)...)
}

func (a *app) serviceAddCmd() *cobra.Command {
	var q api.ServiceAdd
	var ips, scripts, units, agents, mariadb, mysql []string
	var device, dir, volume, mkfs string
	c := a.verb("add NAME", "add a service, and start it", func(ctx context.Context, args []string) error {
		q.Name, q.RequestID = args[0], uuid.NewString()
		q.Resources = nil
		add := func(kind, name string, params map[string]string) {
			q.Resources = append(q.Resources, api.ServiceResource{Type: kind, Name: name, Params: params})
		}
		for _, ip := range ips {
			add("ip", "ip-"+strings.NewReplacer("/", "-", ":", "-").Replace(ip), map[string]string{"address": ip})
		}
		data, err := serviceData(dir, device, volume, mkfs)
		if err != nil {
			return err
		}
		q.Resources = append(q.Resources, data...)
		if len(mariadb) > 0 && len(mysql) > 0 {
			return usagef("clusteradm service add --help", "service add: --mariadb or --mysql, not both: a service for each")
		}
		for kind, options := range map[string][]string{"mariadb": mariadb, "mysql": mysql} {
			if len(options) == 0 {
				continue
			}
			r, err := databaseResource(kind, dir, ips, options)
			if err != nil {
				return err
			}
			q.Resources = append(q.Resources, r)
		}
		for _, s := range scripts {
			add("script", s[strings.LastIndexByte(s, '/')+1:], map[string]string{"path": s})
		}
		for _, u := range units {
			add("ocf:blockhouse:systemd", u, map[string]string{"unit": u})
		}
		for _, s := range agents {
			w := strings.Split(s, ",")
			params := map[string]string{}
			for _, kv := range w[1:] {
				k, v, ok := strings.Cut(kv, "=")
				if !ok {
					return usagef("clusteradm service add --help", "service add: --ocf %s: %q is not KEY=VALUE", s, kv)
				}
				params[k] = v
			}
			add("ocf:"+w[0], w[0][strings.LastIndexByte(w[0], ':')+1:], params)
		}
		if len(q.Resources) == 0 {
			return usagef("clusteradm service add --help",
				"service add: give at least one of --ip, --volume, --device, --script, --systemd and --ocf")
		}
		if _, err := post[api.Service](ctx, a, api.PathServices, q); err != nil {
			return err
		}
		err = a.serviceWait(ctx, q.Name, runs)
		if e := (*api.Error)(nil); errors.As(err, &e) && e.Code == api.CodeInternal && e.Next != "" {
			e.Next += "; or clusteradm service remove " + q.Name + ", and add it as it should be"
		}
		return err
	})
	c.Long = `Add a service, and start it. It runs on one node of the cluster at a time, and on
another one when that is lost. It starts in this order: volume, filesystem, addresses,
init scripts, databases and OCF agents; and stops in the other.

--mariadb and --mysql keep a server of that kind in the folder mysql of the filesystem, and
make it if it is not there. It answers at the addresses of the service, and on its node at
/run/mysqld/NAME.sock, where root needs no password. The distribution's own server has to be
off: systemctl disable --now mariadb, or mysql.`
	c.Example = `  clusteradm service add db --volume db --mkfs ext4 --fs /srv/db --ip 192.0.2.50/24 --mariadb
  clusteradm service add web --ip 192.0.2.50/24 --ocf heartbeat:apache,configfile=/etc/apache2/apache2.conf
  clusteradm service add db --device /dev/disk/by-id/dm-uuid-mpath-WWID --fs /srv/db --script /etc/init.d/mariadb --nodes n1,n2`
	f := c.Flags()
	f.StringSliceVar(&ips, "ip", nil, "IPv4 address that is where the service is")
	f.StringVar(&volume, "volume", "", "volume that is attached where the service is")
	f.StringVar(&mkfs, "mkfs", "", "make this filesystem if the volume is empty: ext4 or xfs")
	f.StringVar(&dir, "fs", "", "directory on which --volume or --device is mounted")
	f.StringVar(&device, "device", "", "disk that every node of the service sees")
	f.StringArrayVar(&mariadb, "mariadb", nil, "a MariaDB server; --mariadb=KEY=VALUE gives it an option of mariadbd")
	f.StringArrayVar(&mysql, "mysql", nil, "a MySQL server; --mysql=KEY=VALUE gives it an option of mysqld")
	f.Lookup("mariadb").NoOptDefVal, f.Lookup("mysql").NoOptDefVal = noValue, noValue
	f.StringArrayVar(&scripts, "script", nil, "init script, with its path; --systemd for one in /etc/init.d")
	f.StringArrayVar(&units, "systemd", nil, "systemd unit, such as smbd; it must not start at boot")
	f.StringArrayVar(&agents, "ocf", nil, "OCF agent, as PROVIDER:AGENT[,KEY=VALUE...]")
	f.StringSliceVar(&q.Nodes, "nodes", nil, "the only nodes that may run it, the best one first")
	f.BoolVar(&q.Failback, "failback", false, "it returns to a better node when that is back")
	return c
}

// serviceData are the resources of a service's data.
func serviceData(dir, device, volume, mkfs string) ([]api.ServiceResource, error) {
	bad := func(why string) error { return usagef("clusteradm service add --help", "service add: %s", why) }
	params := map[string]string{}
	for k, v := range map[string]string{"directory": dir, "device": device, "volume": volume, "mkfs": mkfs} {
		if v != "" {
			params[k] = v
		}
	}
	switch {
	case len(params) == 0:
		return nil, nil
	case device != "" && volume != "":
		return nil, bad("--device or --volume, not both")
	case mkfs != "" && volume == "":
		return nil, bad("--mkfs needs --volume")
	case dir == "" && device != "":
		return nil, bad("--device needs --fs, the directory on which it is mounted")
	case dir != "" && device == "" && volume == "":
		return nil, bad("--fs needs --volume, or --device")
	case dir == "":
		return []api.ServiceResource{{Type: "volume", Name: "volume", Params: params}}, nil
	}
	return []api.ServiceResource{{Type: "fs", Name: "fs", Params: params}}, nil
}

// noValue is --mariadb or --mysql without a value.
const noValue = "-"

// databaseResource is a server, mariadb or mysql, whose data lie below dir.
func databaseResource(kind, dir string, ips, options []string) (api.ServiceResource, error) {
	r := api.ServiceResource{Type: kind, Name: kind, Params: map[string]string{}}
	if dir == "" {
		return r, usagef("clusteradm service add --help",
			"service add: --%s needs --fs: its data move with the service", kind)
	}
	r.Params["datadir"] = strings.TrimSuffix(dir, "/") + "/mysql"
	var addresses []string
	for _, ip := range ips {
		address, _, _ := strings.Cut(ip, "/")
		addresses = append(addresses, address)
	}
	if len(addresses) > 0 {
		r.Params["bind-address"] = join(addresses)
	}
	for _, kv := range options {
		k, v, _ := strings.Cut(strings.TrimPrefix(kv, "--"), "=")
		if k = strings.ReplaceAll(k, "_", "-"); k == "" {
			return r, usagef("clusteradm service add --help", "service add: --%s=%s: it is not KEY=VALUE", kind, kv)
		}
		if kv != noValue {
			r.Params[k] = v
		}
	}
	return r, nil
}

func (a *app) servicePlanCmd() *cobra.Command {
	var what []string
	c := a.verb("plan", "say where services would run", func(ctx context.Context, _ []string) error {
		path := api.PathServicePlan
		if len(what) > 0 {
			path += "?if=" + url.QueryEscape(strings.Join(what, ","))
		}
		l, err := get[api.List[api.ServicePlan]](ctx, a, path)
		if err != nil {
			return err
		}
		return printList(a, l, view[api.ServicePlan]{
			kind: "ServicePlan",
			name: func(p api.ServicePlan) string { return p.Service },
			cols: []col[api.ServicePlan]{
				{head: "SERVICE", cell: func(p api.ServicePlan) string { return p.Service }},
				{head: "NOW", cell: func(p api.ServicePlan) string { return dash(p.Now) }},
				{head: "THEN", cell: func(p api.ServicePlan) string { return dash(p.Then) }},
				{head: "WHY", cell: func(p api.ServicePlan) string { return dash(p.Why) }},
			},
		})
	})
	c.Long = `Say where services would run if something happened: "NODE down", "NODE standby", "NODE up",
"locked", "unlocked", or several of them with commas. Nothing is changed.`
	c.Example = `  clusteradm service plan --if "n1 down"`
	c.Flags().StringArrayVar(&what, "if", nil, `what happens, such as "n1 down, n2 standby"`)
	return c
}
