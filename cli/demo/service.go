package demo

import (
	"context"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/api"
)

// The demo service's script and log file, in the demo directory.
const (
	serviceFile = "service"
	serviceLog  = "service.log"
	clock       = "clock" // name of the service
)

// envService, together with envNode, marks the processes of the service. They are killed with their
// node, as they would be in a power failure.
const envService = "BLOCKHOUSE_DEMO_SERVICE"

// service is an init script. It finds its node from the marker in its parent's environment.
const service = `#!/bin/sh
# The service of "clusteradm demo": it logs the name of its node once per second.
node=$(tr '\0' '\n' </proc/$PPID/environ | sed -n 's/^` + envNode + `=//p')
log=$(dirname "$0")/` + serviceLog + `
case $1 in
start)
	export ` + envNode + `="$node" ` + envService + `=1
	setsid sh -c 'while :; do echo "$(date +%T) running on ${1##*/}" >>"$2"; sleep 1; done' service "$node" "$log" &
	echo $! >"$node/service.pid" ;;
stop) kill "$(cat "$node/service.pid")" ;;
status) kill -0 "$(cat "$node/service.pid")" || exit 3 ;;
esac
`

// addService adds the service, which starts immediately.
func (d *Demo) addService(ctx context.Context) error {
	file := filepath.Join(d.Dir, serviceFile)
	if err := os.WriteFile(file, []byte(service), 0o700); err != nil {
		return fmt.Errorf("demo up: %w", err)
	}
	_, err := d.adm(ctx, "n1", "service", "add", clock, "--script", file)
	return err
}

// stopUserServices stops the services that the user has added, because their addresses, mounts and
// servers would otherwise remain on this machine after the demo. It is best effort and reports what
// it could not stop.
func (d *Demo) stopUserServices(ctx context.Context) {
	socket, said, _, err := d.runningNodeStatus(ctx)
	if err != nil || !said.Quorum.Quorate {
		return
	}
	c := api.Dial(socket)
	defer c.Close()
	l, err := api.Call(ctx, c, api.RouteListServices, api.None{})
	if err != nil {
		d.printf("cannot list the demo's services, so their addresses, "+
			"mounts and processes may remain on this machine: %v", err)
	}
	for i := range l.Items {
		s := &l.Items[i]
		if s.Name == clock || s.Node == "" {
			continue
		}
		d.printCommand("", d.Clusteradm, "service", "stop", s.Name)
		if _, err := d.run(ctx, d.Clusteradm, "--socket", socket, "service", "stop", s.Name); err != nil {
			d.printf("cannot stop service %s, so its addresses, mounts and processes may remain on this machine", s.Name)
		}
	}
}
