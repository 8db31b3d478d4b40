package diagnosis

const (
	SampleRows       = sampleRows
	WorkerPageQueues = workerPageQueues
)
