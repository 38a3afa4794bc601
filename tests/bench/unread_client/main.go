// Command unread_client opens gRPC streams with grpc-go, and reads them only on request.
//
// Usage: unread_client ENDPOINT METHOD CONNECTIONS
//
// A line of input with a hexadecimal request opens a stream. The line "read N" reads one message of
// the Nth stream. Each is answered with a line: the message in hexadecimal, or "error" and a status.
package main

import (
	"bufio"
	"context"
	"encoding/hex"
	"fmt"
	"math"
	"os"
	"strconv"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

type rawCodec struct{}

func (rawCodec) Name() string { return "proto" }

func (rawCodec) Marshal(message any) ([]byte, error) { return message.([]byte), nil }

func (rawCodec) Unmarshal(data []byte, message any) error {
	*message.(*[]byte) = append([]byte(nil), data...)
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	connections := make([]*grpc.ClientConn, must(strconv.Atoi(os.Args[3])))
	for i := range connections {
		connections[i] = must(grpc.NewClient(os.Args[1],
			grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithNoProxy(),
			// A fixed window, or the client itself would run out of memory.
			grpc.WithInitialWindowSize(1<<16),
			grpc.WithDefaultCallOptions(grpc.ForceCodec(rawCodec{}), grpc.MaxCallRecvMsgSize(math.MaxInt32))))
	}
	var streams []grpc.ClientStream
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var message []byte
		var err error
		if number, isRead := strings.CutPrefix(lines.Text(), "read "); isRead {
			err = streams[must(strconv.Atoi(number))].RecvMsg(&message)
		} else {
			connection := connections[len(streams)%len(connections)]
			kind := &grpc.StreamDesc{ServerStreams: true}
			stream := must(connection.NewStream(context.Background(), kind, os.Args[2]))
			streams = append(streams, stream)
			err = stream.SendMsg(must(hex.DecodeString(lines.Text())))
		}
		if err != nil {
			fmt.Println("error", err)
		} else {
			fmt.Println(hex.EncodeToString(message))
		}
	}
}
