// Command workers is the Go worker of the SDK benchmark. Its handler only counts messages. The
// sdkWorker type in ../sdkworker.go describes the arguments, input and output of the process.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"runtime"
	"strconv"
	"sync/atomic"

	queuebox "github.com/queuebox/queuebox/client/go"
)

type payload struct {
	Body string `json:"body"`
}

func main() {
	concurrency, concurrencyErr := strconv.Atoi(os.Args[1])
	backlog, backlogErr := strconv.ParseInt(os.Args[2], 10, 64)
	client, err := queuebox.Dial("")
	if err := errors.Join(concurrencyErr, backlogErr, err); err != nil {
		log.Fatal(err)
	}
	var handled atomic.Int64
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{Concurrency: concurrency})
	queuebox.NewQueue[payload, any](client, "bench").Handle(worker, func(context.Context, *queuebox.Job[payload]) (_ any, err error) {
		if handled.Add(1)%backlog <= 1 {
			_, err = fmt.Fprintln(os.Stdout, "handled")
		}
		return nil, err
	})
	go func() { log.Fatal(worker.Run(context.Background())) }()

	for commands := bufio.NewScanner(os.Stdin); commands.Scan(); {
		runtime.GC()
		runtime.GC() // Collect twice, because sync.Pool contents survive one collection.
		var stats runtime.MemStats
		runtime.ReadMemStats(&stats)
		_, _ = fmt.Fprintln(os.Stdout, stats.HeapAlloc)
	}
}
