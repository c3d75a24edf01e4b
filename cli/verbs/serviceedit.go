package verbs

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/service/secret"
)

func (a *app) serviceAddCmd() *cobra.Command {
	var flags serviceFlags
	var disabled bool
	c := a.verb("add NAME", "Add a service and start it", func(ctx context.Context, args []string) error {
		edit, err := a.serviceEdit(ctx, "service add", &flags, nil)
		if err != nil {
			return err
		}
		q := api.ServiceAdd{Name: args[0], RequestID: uuid.NewString(), Disabled: disabled, Failback: flags.failback,
			Nodes: flags.nodes}
		if q.Resources = edit.Add; len(q.Resources) == 0 {
			return usagef("clusteradm service add --help",
				"service add: specify at least one of --ip, --volume, --device, --mount, --script, --systemd and --ocf")
		}
		// Release 0.2.0 understands the request as long as it has no settings.
		edit.Add, edit.Nodes, edit.Failback = nil, nil, nil
		q.Settings = edit
		if _, err := call(ctx, a, api.RouteAddService, q); err != nil {
			return err
		}
		s, err := a.serviceUntil(ctx, q.Name, func(s api.Service) bool { return disabled || isRunning(s) })
		if err != nil {
			return alsoSuggest(err, advice.Run("service remove %s", q.Name)+", or "+advice.Run("service edit %s", q.Name))
		}
		return printCreated(a, s, serviceView(), briefService)
	})
	c.Long = `Add a service and start it. A service runs on one node at a time, and fails over
to another node if that node is lost. Its resources start in this order:
volumes, filesystems, IP addresses, init scripts, databases and OCF agents. They
stop in the reverse order.

The command first checks on every eligible node whether the service is already
running there, and validates the parameters of OCF agents against their
metadata.

Pass passwords with --secret-file, because other users can read a command line.
These parameters, and any other parameter that looks like a password, are
encrypted in the cluster state and shown as ***.

--mariadb and --mysql run a database server with its data in the subdirectory
"mysql" of the service's filesystem. The first start initializes a database if
the filesystem has none. The server listens on the service's IP addresses, and
locally on /run/mysqld/NAME.sock, where root needs no password. First disable the
distribution's own server with "systemctl disable --now mariadb mariadb.socket",
or the same for mysql.`
	c.Example = `  clusteradm service add db --volume db --mkfs ext4 --fs /srv/db --ip 192.0.2.50/24 --mariadb
  clusteradm service add web --ip 192.0.2.51/24 --ocf heartbeat:apache,configfile=/etc/apache2/apache2.conf --after db
  clusteradm service add app --mount data=/srv/app --mount logs=/srv/app/log --script /opt/app/init --stop-timeout 10m`
	flags.register(c.Flags())
	c.Flags().BoolVar(&disabled, "no-start", false, "add the service without starting it")
	return c
}

func (a *app) serviceEditCmd() *cobra.Command {
	var flags serviceFlags
	c := a.verb("edit NAME", "Change the resources or the settings of a service",
		func(ctx context.Context, args []string) error {
			was, err := call(ctx, a, api.RouteGetService, api.ByName{Name: args[0]})
			if err != nil {
				return err
			}
			q, err := a.serviceEdit(ctx, "service edit", &flags, was.Resources)
			if err != nil {
				return err
			}
			if reflect.ValueOf(q).IsZero() {
				return usagef("clusteradm service edit --help", "service edit: no change was specified")
			}
			q.RequestID = uuid.NewString()
			s, err := call(ctx, a, api.RouteEditService, withName(args[0], q))
			if err != nil {
				return err
			}
			// The node may have applied the edit, and even failed, before the response was written.
			if !s.Editing && (s.Reverted == "" || s.Reverted == was.Reverted) || s.State == api.ServiceLost {
				return printOne(a, s, serviceView())
			}
			return a.awaitEdit(ctx, args[0])
		})
	c.Long = `Change a service. Settings that you do not specify are kept.

The resource flags, such as --ip, add a resource. --set, --unset and --remove
change existing resources, using the names that "clusteradm service show" lists.
--mariadb=KEY=VALUE and --mysql=KEY=VALUE set an option of the existing database
server. --series allows the next server of a later release series to upgrade the
data, which is irreversible. It restarts nothing.

If the service is running, the first changed resource and all resources that
start after it are restarted. Changing timeouts, restart limits or constraints
restarts nothing, but the service moves if its node no longer satisfies the
constraints.

If a service that was running does not start with the new resources, the cluster
restores the previous definition and starts the service again. The command then
fails with the error of the start.`
	c.Example = `  clusteradm service edit db --mariadb=innodb_buffer_pool_size=8G
  clusteradm service edit db --remove ip-192.0.2.50-24 --ip 192.0.2.60/24
  clusteradm service edit db --set fs:options=noatime --stop-timeout mariadb=30m --prefer n2,n3`
	flags.register(c.Flags())
	c.Flags().StringArrayVar(&flags.remove, "remove", nil, "remove the resource with this `NAME`")
	c.Flags().StringArrayVar(&flags.unset, "unset", nil, "remove a parameter, given as `RESOURCE:KEY`")
	return c
}

// awaitEdit waits until a service runs after an edit, and returns an error if the edit was undone.
func (a *app) awaitEdit(ctx context.Context, name string) error {
	s, err := a.serviceUntil(ctx, name, func(s api.Service) bool { return isRunning(s) && !s.Editing })
	switch {
	case s.Reverted != "" && err != nil:
		e := api.AsError(err)
		return api.Errorf(e.Code, e.Next, "%s; %s", s.Reverted, e.Message)
	case s.Reverted != "":
		return api.Errorf(api.CodeInternal, "correct the edit, and repeat "+advice.Run("service edit %s", name),
			"service %s runs on %s with its previous definition: %s", name, s.Node, s.Reverted)
	case err != nil:
		return alsoSuggest(err, "undo the change with "+advice.Run("service edit %s", name)+" and --remove, --set or --unset")
	}
	return printOne(a, s, serviceView())
}

// serviceEdit returns the change that the flags of the command describe, and reads its secrets.
func (a *app) serviceEdit(ctx context.Context, command string, flags *serviceFlags,
	existing []api.ServiceResource) (api.ServiceEdit, error) {
	var readErr error // it already names the command
	flags.readSecret = func(file string) (value string, _ error) {
		value, readErr = a.readSecret(ctx, command, file)
		return value, readErr
	}
	q, err := flags.edit(existing)
	if err != nil && readErr == nil {
		err = usagef(advice.Run("%s --help", command), "%s: %v", command, err)
	}
	return q, err
}

// alsoSuggest adds a second suggested command to the error of a service that does not start.
func alsoSuggest(err error, next string) error {
	if e := (*api.Error)(nil); errors.As(err, &e) && e.Code == api.CodeInternal && e.Next != "" {
		e.Next += "; or " + next
	}
	return err
}

// printServiceSettings prints the parameters, the policy and the warnings below a service's fields.
func printServiceSettings(w io.Writer, _ *app, s api.Service) {
	var f fields
	for _, r := range s.Resources {
		var words []string
		for _, key := range slices.Sorted(maps.Keys(r.Params)) {
			for value := range strings.SplitSeq(strings.TrimSuffix(r.Params[key], "\n"), "\n") {
				if secret.Evident(r.Type, key, value) { // a leader on release 0.2.0 does not mask secrets
					value = secret.Mask
				}
				words = append(words, key+"="+value)
			}
		}
		for i, limit := range []time.Duration{r.Timeouts.Start, r.Timeouts.Stop, r.Timeouts.Check} {
			if limit != 0 {
				words = append(words, fmt.Sprintf("(%s timeout %v)", serviceActions[i], limit))
			}
		}
		f.add(clean(r.Type+":"+r.Name), dash(strings.Join(words, " ")), false)
	}
	for _, d := range s.Databases {
		text := dash(d.Series)
		if d.Upgrade != "" {
			text += ", may be upgraded to " + d.Upgrade
		} else if !d.Pinned {
			text += ", any later series may upgrade it"
		}
		f.add(clean(d.Resource)+" series", text, false)
	}
	p := s.Policy
	addSetting(&f, "prefer", p.Prefer)
	addSetting(&f, "recovery", p.Recovery)
	addSetting(&f, "max restarts", p.MaxRestarts)
	addSetting(&f, "restart window", p.RestartWindow)
	addSetting(&f, "check interval", p.Interval)
	addSetting(&f, "exclusive", p.Exclusive)
	addSetting(&f, "priority", p.Priority)
	addSetting(&f, "after", p.After)
	addSetting(&f, "with", p.With)
	addSetting(&f, "apart from", p.ApartFrom)
	addSetting(&f, "no probe", p.NoProbe)
	if s.Reverted != "" && !slices.Contains(s.Warnings, s.Reverted) {
		f.add("last edit", s.Reverted, false)
	}
	for _, text := range s.Warnings {
		f.add("warning", text, false)
	}
	fmt.Fprintln(w)
	f.write(w)
}

// addSetting adds a field unless the setting has its default.
func addSetting[T any](f *fields, name string, value *T) {
	if value != nil {
		f.add(name, strings.Trim(fmt.Sprint(*value), "[]"), false)
	}
}
