// Command attacher stands in for Kubernetes' external-attacher, whose Go module is not available to
// the tests. It accepts the arguments that the Helm chart passes, and attaches and detaches the volumes
// of VolumeAttachments. Unlike the real attacher, it does not repeat attachments that the storage
// cluster has lost, and it puts no finalizer on PersistentVolumes.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"github.com/kubernetes-csi/csi-lib-utils/leaderelection"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

const driverName = "csi.blockhouse.io"

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "attacher:", err)
		os.Exit(1)
	}
}

func run() error {
	socket := flag.String("csi-address", "", "connect to the driver at this Unix `socket`")
	timeout := flag.Duration("timeout", 15*time.Second, "limit each attachment and detachment to this `time`")
	elect := flag.Bool("leader-election", false, "work only while this process holds a lease")
	namespace := flag.String("leader-election-namespace", "", "keep the lease in this `namespace`")
	workers := flag.Int("worker-threads", 10, "process this many VolumeAttachments at once")
	flag.Parse()

	config, err := rest.InClusterConfig()
	if err != nil {
		return err
	}
	client, err := kubernetes.NewForConfig(config)
	if err != nil {
		return err
	}
	conn, err := grpc.NewClient("unix://"+*socket, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.WaitForReady(true)))
	if err != nil {
		return err
	}
	defer conn.Close()
	a := &attacher{client: client, driver: csi.NewControllerClient(conn), timeout: *timeout}
	serve := func(ctx context.Context) { a.serve(ctx, *workers) }
	if !*elect {
		serve(context.Background())
		return nil
	}
	election := leaderelection.NewLeaderElection(client, "external-attacher-leader-"+driverName, serve)
	election.WithNamespace(*namespace)
	return election.Run()
}
