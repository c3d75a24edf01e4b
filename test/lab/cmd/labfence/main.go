// Labfence runs a fence agent in a lab guest as clusterd would on a node, but without a cluster.
// The agent is either one of Debian's fence agents or the built-in agent scsi.
//
//	labfence -cluster NAME -node NAME AGENT ACTION TARGET [OPTION=VALUE ...]
//
// It prints the result and exits with code 0 if the action is confirmed.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/fence/agent"
	"github.com/blockhouse-san/blockhouse/fence/reservation"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "labfence:", err)
		os.Exit(1)
	}
}

func run() error {
	cluster, node := flag.String("cluster", "lab", "name of the cluster"), flag.String("node", "", "name of this node")
	flag.Parse()
	if flag.NArg() < 3 || *node == "" {
		return errors.New("want -node NAME AGENT ACTION TARGET [OPTION=VALUE ...]")
	}
	q := agent.Request{Agent: flag.Arg(0), Action: agent.Action(flag.Arg(1)), Target: flag.Arg(2),
		Timeout: 5 * time.Minute, Params: map[string]string{}}
	for _, s := range flag.Args()[3:] {
		k, v, _ := strings.Cut(s, "=")
		q.Params[k] = v
	}
	scsi, err := reservation.New(reservation.Config{Cluster: *cluster, Node: *node})
	if err != nil {
		return err
	}
	// Pass on the environment, because on some hosts it contains the variables that keep guest
	// processes from using AVX.
	r := agent.New(agent.Config{Node: *node, Env: os.Environ(), Builtin: map[string]agent.Builtin{reservation.Name: scsi}})
	res, err := r.Run(context.Background(), q)
	if err != nil {
		return err
	}
	fmt.Printf("%s%s %s %s: %s, power %s, in %v\n", res.Output, q.Agent, q.Action, q.Target, res.Outcome, res.Power, res.Took)
	if !res.OK() {
		return errors.New(res.Why)
	}
	return nil
}
