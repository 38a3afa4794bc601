// An ordinary controller-runtime operator, into which --bug plants one ordinary bug.
//
// Each Database gets a Secret with a random password, a Deployment, a ConfigMap with a generated
// name, and a ClusterRole. No bug shows without faults. Without --bug, the operator is correct.
//
// Build it with `go mod tidy && go build`. The benchmark that runs it is ../compare.py.
package main

import (
	"context"
	"flag"
	"fmt"
	"os"
	"slices"

	"k8s.io/apimachinery/pkg/runtime"
	clientgoscheme "k8s.io/client-go/kubernetes/scheme"
	ctrl "sigs.k8s.io/controller-runtime"
	"sigs.k8s.io/controller-runtime/pkg/healthz"
	"sigs.k8s.io/controller-runtime/pkg/log/zap"
	metrics "sigs.k8s.io/controller-runtime/pkg/metrics/server"
)

const (
	// Cleanup is best effort: an error is only logged, and no watch finds the orphan later.
	leakedChild = "leaked-child"
	// The Deployment is created only by the pass that has created the Secret.
	missingChild = "missing-child"
	// Only the status remembers the ConfigMap, so one that was never recorded is created again.
	duplicate = "duplicate"
	// An error is logged instead of returned, so nothing retries the work.
	droppedReconcile = "dropped-reconcile"
	// A leader that has lost its Lease logs that, and keeps reconciling.
	twoLeaders = "two-leaders"
	// The cache is assumed to show a new ConfigMap within a few seconds.
	staleCache = "stale-cache"
	// Passwords live in memory, so a new process overwrites the Secrets.
	replacedPassword = "replaced-password"
	// A return is missing after an error, so a nil Secret is used. controller-runtime recovers.
	nilDereference = "panic"
)

var bugs = []string{
	leakedChild, missingChild, duplicate, droppedReconcile, twoLeaders,
	staleCache, replacedPassword, nilDereference,
}

func main() {
	options := ctrl.Options{Scheme: runtime.NewScheme(), LeaderElectionID: "databases.example.com"}
	bug := flag.String("bug", "", fmt.Sprint("the bug to plant, one of ", bugs))
	flag.BoolVar(&options.LeaderElection, "leader-elect", false, "reconcile only as the leader")
	flag.StringVar(&options.LeaderElectionNamespace, "leader-election-namespace", "default",
		"the namespace of the Lease")
	flag.StringVar(&options.HealthProbeBindAddress, "health-probe-bind-address", "0",
		"the address of the probes, or 0 for none")
	metricsAddress := flag.String("metrics-bind-address", "0",
		"the address of the metrics, or 0 for none")
	flag.Parse()
	if *bug != "" && !slices.Contains(bugs, *bug) {
		fmt.Fprintf(os.Stderr, "--bug %s is unknown. Choose one of %v.\n", *bug, bugs)
		os.Exit(2)
	}
	options.Metrics = metrics.Options{BindAddress: *metricsAddress}

	ctrl.SetLogger(zap.New())
	if err := run(ctrl.SetupSignalHandler(), options, *bug); err != nil {
		ctrl.Log.Error(err, "The operator has stopped")
		os.Exit(1)
	}
}

func run(ctx context.Context, options ctrl.Options, bug string) error {
	config, err := ctrl.GetConfig()
	if err != nil {
		return err
	}
	if err := clientgoscheme.AddToScheme(options.Scheme); err != nil {
		return err
	}
	addDatabaseTo(options.Scheme)
	if bug == twoLeaders && options.LeaderElection {
		options.LeaderElection = false
		if err := awaitLeadership(ctx, config, options); err != nil {
			return err
		}
	}
	manager, err := ctrl.NewManager(config, options)
	if err != nil {
		return err
	}
	if err := manager.AddHealthzCheck("ping", healthz.Ping); err != nil {
		return err
	}
	databases := &reconciler{Client: manager.GetClient(), live: manager.GetAPIReader(), bug: bug}
	if err := databases.register(manager); err != nil {
		return err
	}
	return manager.Start(ctx)
}
