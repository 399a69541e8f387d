// Closed-loop load on etcd, Redis or a gateway of dynkv, shaped like the phases load, a and c of
// `dyn bench`.
//
//     load etcd|redis|port|http KEYS SECONDS PORT,... PID,... [CA_FILE [TOKEN]]
//
// `port` is the Redis port of dynkv, which gets the commands of `redis` without WAIT. With CA_FILE,
// the connections have TLS. `port` and `http` need the TOKEN, and use the bucket of their name.
//
// It prints JSON with the names of docs/bench.schema.json, and ends at the first failed request.
// The exit code is 3 if etcd has ended a stream or a connection.
// The usual generators cannot send this load: redis-benchmark has no WAIT behind each SET, h2load
// has one body and thus one key for all requests, and wrk has no HTTP/2.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <math.h>
#include <netinet/tcp.h>
#include <openssl/ssl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { IN_FLIGHT = 64, KEY = 16, VALUE = 1024, BUFFER = 1 << 18, SAMPLES_MAX = 1 << 24 };
enum kind { GET, PUT };
enum protocol { ETCD, REDIS, PORT, HTTP, PROTOCOLS };
// The frames and flags of HTTP/2 (RFC 9113).
enum { DATA, HEADERS, RST = 3, SETTINGS, PING = 6, GOAWAY, WINDOW };
enum { END_STREAM = 1, ACK = 1, END_HEADERS = 4, WIDE = 1 << 30 };

struct connection {
    int socket;
    // NULL without TLS.
    SSL *tls;
    size_t in_length, out_length;
    uint32_t next_stream, consumed;
    // The bytes that etcd accepts.
    long window;
    char in[BUFFER], out[BUFFER];
};

// One of the requests in flight. Only those of etcd share connections.
struct call {
    struct connection *connection;
    enum { IDLE, SENT, ANSWERED } state;
    enum kind kind;
    uint32_t stream;
    double begun;
};

static struct connection connections[IN_FLIGHT];
static struct call calls[IN_FLIGHT];
static enum protocol protocol;
static SSL_CTX *trust;
static const char *token = "";
static int connection_count, under_way, poller, pids[16], pid_count;
static long keys, loaded, counts[2];
static float latencies[2][SAMPLES_MAX];
static char values[4 << 20];
static double zeta, eta;
static const double THETA = 0.99;

static double seconds_of(clockid_t clock) {
    struct timespec time;
    if (clock_gettime(clock, &time)) err(1, "a server has ended");
    return time.tv_sec + time.tv_nsec / 1e9;
}

static double servers_cpu(void) {
    double sum = 0;
    for (int i = 0; i < pid_count; i++) {
        clockid_t clock;
        if (clock_getcpuclockid(pids[i], &clock)) errx(1, "server %d has ended", pids[i]);
        sum += seconds_of(clock);
    }
    return sum;
}

static long servers_rss(void) {
    long sum = 0, pages;
    for (int i = 0; i < pid_count; i++) {
        char path[32];
        snprintf(path, sizeof path, "/proc/%d/statm", pids[i]);
        FILE *file = fopen(path, "r");
        if (!file || fscanf(file, "%*d %ld", &pages) != 1) err(1, "%s", path);
        fclose(file);
        sum += pages * sysconf(_SC_PAGESIZE);
    }
    return sum;
}

// A key by Zipf's law, as in YCSB (Gray et al., SIGMOD 1994). The popular keys are scattered.
static long popular(void) {
    double u = drand48();
    uint64_t rank = u * zeta >= 1;
    if (u * zeta >= 1 + pow(0.5, THETA)) rank = keys * pow(eta * u - eta + 1, 1 / (1 - THETA));
    return rank * 0x9E3779B97F4A7C15 % keys;
}

static void append(struct connection *to, const void *bytes, size_t length) {
    if (to->out_length + length > BUFFER) errx(1, "the server does not read");
    memcpy(to->out + to->out_length, bytes, length);
    to->out_length += length;
}
#define TEXT(to, text) append(to, text, sizeof text - 1)

static void append_format(struct connection *to, const char *format, ...) {
    char text[4096];
    va_list arguments;
    va_start(arguments, format);
    size_t length = vsnprintf(text, sizeof text, format, arguments);
    va_end(arguments);
    if (length >= sizeof text) errx(2, "the token is too long");
    append(to, text, length);
}

static void flush(struct connection *to) {
    int length = to->out_length;
    if (!length) return;
    int sent = to->tls ? SSL_write(to->tls, to->out, length) : write(to->socket, to->out, length);
    if (sent != length) err(1, "write");
    to->out_length = 0;
}

// Adds what has arrived to the input. That is nothing if TLS has only received a session ticket.
static void receive(struct connection *from) {
    do {
        char *into = from->in + from->in_length;
        int room = BUFFER - from->in_length;
        if (!room) errx(1, "an answer is too long");
        int got = from->tls ? SSL_read(from->tls, into, room) : read(from->socket, into, room);
        if (got > 0) {
            from->in_length += got;
        } else if (!from->tls || SSL_get_error(from->tls, got) != SSL_ERROR_WANT_READ) {
            errx(1, "the server has closed a connection");
        }
    } while (from->tls && SSL_has_pending(from->tls));
}

static void append_number(struct connection *to, uint32_t number) {
    number = htonl(number);
    append(to, &number, 4);
}

static void frame(struct connection *to, int type, char flags, uint32_t stream, uint32_t length) {
    append_number(to, length << 8 | type);
    append(to, &flags, 1);
    append_number(to, stream);
}

static void send_to_etcd(struct call *call, const char *key, const char *value) {
    // HPACK: POST, http, and literals for :authority, content-type and te. The path precedes them.
    static const char rest[] = "\x83\x86\x01\x01x\x0f\x10\x10" "application/grpc\0\2te\10trailers";
    static const char *const paths[] = {"\4\26/etcdserverpb.KV/Range", "\4\24/etcdserverpb.KV/Put"};
    struct connection *to = call->connection;
    uint32_t length = 2 + KEY + (call->kind == PUT ? 3 + VALUE : 0);
    call->stream = to->next_stream;
    to->next_stream += 2;
    to->window -= 5 + length;
    frame(to, HEADERS, END_HEADERS, call->stream, strlen(paths[call->kind]) + sizeof rest - 1);
    append(to, paths[call->kind], strlen(paths[call->kind]));
    TEXT(to, rest);
    frame(to, DATA, END_STREAM, call->stream, 5 + length);
    TEXT(to, "\0");
    append_number(to, length);
    // Protocol Buffers: the fields 1 and 2, with their lengths.
    TEXT(to, "\x0a\x10");
    append(to, key, KEY);
    if (call->kind == GET) return;
    TEXT(to, "\x12\x80\x08");
    append(to, value, VALUE);
}

static void send_to_redis(struct call *call, const char *key, const char *value) {
    struct connection *to = call->connection;
    append(to, call->kind == GET ? "*2\r\n$3\r\nGET\r\n$16\r\n" : "*3\r\n$3\r\nSET\r\n$16\r\n", 18);
    append(to, key, KEY);
    TEXT(to, "\r\n");
    if (call->kind == GET) return;
    TEXT(to, "$1024\r\n");
    append(to, value, VALUE);
    TEXT(to, "\r\n");
    if (protocol == REDIS) TEXT(to, "*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$4\r\n9000\r\n");
}

static void send_to_http(struct call *call, const char *key, const char *value) {
    struct connection *to = call->connection;
    append_format(to, "%s /v1/kv/http/%s HTTP/1.1\r\n", call->kind == GET ? "GET" : "PUT", key);
    append_format(to, "Host: localhost\r\nAuthorization: Bearer %s\r\n", token);
    if (call->kind == PUT) TEXT(to, "Content-Length: 1024\r\n");
    TEXT(to, "\r\n");
    if (call->kind == PUT) append(to, value, VALUE);
}

static void finish(struct call *call) {
    if (counts[call->kind] == SAMPLES_MAX) errx(1, "too many requests: use fewer seconds");
    latencies[call->kind][counts[call->kind]++] = seconds_of(CLOCK_MONOTONIC) - call->begun;
    call->state = IDLE;
    under_way--;
}

// The readers return the number of bytes that they have used.
static size_t read_redis(struct connection *from) {
    struct call *call = &calls[from - connections];
    int waits = call->kind == PUT && protocol == REDIS;
    const char *start = call->kind == GET ? "$1024" : "+OK\r\n";
    size_t whole = call->kind == GET ? 7 + VALUE + 2 : waits ? 9 : 5, got = from->in_length;
    if (memcmp(from->in, start, got < 5 ? got : 5)) errx(1, "Redis: %.*s", (int)got, from->in);
    if (got < whole) return 0;
    if (waits && (from->in[5] != ':' || from->in[6] == '0')) errx(1, "no replica has the write");
    finish(call);
    return whole;
}

static size_t read_http(struct connection *from) {
    static const char name[] = "content-length: ";
    const char *in = from->in, *end = memmem(in, from->in_length, "\r\n\r\n", 4);
    if (!end) return 0;
    const char *length = memmem(in, end - in, name, sizeof name - 1);
    // The status is 300 if concurrent puts have left siblings.
    int status = atoi(in + strlen("HTTP/1.1"));
    if (!length || (status != 200 && status != 300)) errx(1, "%.*s", (int)from->in_length, in);
    size_t whole = end + 4 - in + atol(length + sizeof name - 1);
    if (from->in_length < whole) return 0;
    finish(&calls[from - connections]);
    return whole;
}

static uint32_t number_at(const char *bytes) {
    uint32_t number;
    memcpy(&number, bytes, 4);
    return ntohl(number);
}

static size_t read_etcd(struct connection *from) {
    size_t used = 0;
    while (from->in_length - used >= 9) {
        const char *head = from->in + used;
        uint32_t length = number_at(head) >> 8, stream = number_at(head + 5);
        int type = head[3], flags = head[4];
        if (from->in_length - used < 9 + length) break;
        used += 9 + length;
        if (type == RST) errx(3, "etcd has sent RST_STREAM with code %u", number_at(head + 9));
        if (type == GOAWAY)
            errx(3, "etcd has sent GOAWAY with code %u: %.*s", number_at(head + 13),
                 (int)length - 8, head + 17);
        if (type == WINDOW && stream == 0) from->window += number_at(head + 9);
        if ((type == SETTINGS || type == PING) && !(flags & ACK)) {
            frame(from, type, ACK, 0, type == PING ? 8 : 0);
            append(from, head + 9, type == PING ? 8 : 0);
        }
        if (type == DATA && (from->consumed += length) > WIDE / 2) {
            frame(from, WINDOW, 0, 0, 4);
            append_number(from, from->consumed);
            from->consumed = 0;
        }
        for (struct call *call = calls; type <= HEADERS && call < calls + IN_FLIGHT; call++) {
            if (call->connection != from || call->stream != stream) continue;
            if (type == DATA && (call->kind == PUT || length > VALUE)) call->state = ANSWERED;
            if (!(flags & END_STREAM)) break;
            // A failed call has only headers.
            if (call->state != ANSWERED) errx(1, "etcd has refused a request, or lacks a key");
            finish(call);
        }
    }
    return used;
}

static const struct {
    const char *name;
    void (*send)(struct call *, const char *key, const char *value);
    size_t (*read)(struct connection *);
} protocols[PROTOCOLS] = {
    [ETCD] = {"etcd", send_to_etcd, read_etcd},
    [REDIS] = {"redis", send_to_redis, read_redis},
    [PORT] = {"port", send_to_redis, read_redis},
    [HTTP] = {"http", send_to_http, read_http},
};

// Begins a request in each free place. A negative share of puts means the load of all keys.
static void begin_calls(double puts, double now) {
    for (struct call *call = calls; call < calls + IN_FLIGHT; call++) {
        if (call->state != IDLE || call->connection->window < 2 * VALUE) continue;
        if (puts < 0 && loaded == keys) return;
        char key[32];
        snprintf(key, sizeof key, "user%012ld", puts < 0 ? loaded++ : popular());
        call->kind = puts < 0 || drand48() < puts ? PUT : GET;
        call->state = SENT;
        call->begun = now;
        under_way++;
        const char *value = values + lrand48() % (sizeof values - VALUE);
        protocols[protocol].send(call, key, value);
    }
}

static void run(double puts, double seconds) {
    double deadline = seconds_of(CLOCK_MONOTONIC) + seconds;
    counts[GET] = counts[PUT] = 0;
    for (;;) {
        double now = seconds_of(CLOCK_MONOTONIC);
        int goes_on = puts < 0 ? loaded < keys : now < deadline;
        if (goes_on) begin_calls(puts, now);
        for (int i = 0; i < connection_count; i++) flush(&connections[i]);
        if (!goes_on && !under_way) return;
        struct epoll_event events[IN_FLIGHT];
        int ready = epoll_wait(poller, events, IN_FLIGHT, 30000);
        if (ready <= 0) errx(1, "no answer for 30 s");
        while (ready--) {
            struct connection *from = events[ready].data.ptr;
            receive(from);
            size_t used = protocols[protocol].read(from);
            memmove(from->in, from->in + used, from->in_length -= used);
        }
    }
}

static int ascending(const void *a, const void *b) {
    return (*(const float *)a > *(const float *)b) - (*(const float *)a < *(const float *)b);
}

static void phase(const char *name, double puts, double seconds) {
    if (puts >= 0) run(puts, seconds / 10);
    double servers = servers_cpu(), own = seconds_of(CLOCK_PROCESS_CPUTIME_ID);
    double begun = seconds_of(CLOCK_MONOTONIC);
    run(puts, seconds);
    double done = counts[GET] + counts[PUT], taken = seconds_of(CLOCK_MONOTONIC) - begun;
    printf("{\"name\":\"%s\",\"ops_per_s\":%f,", name, done / taken);
    printf("\"cpu_us_per_op\":{\"client\":%f,\"nodes\":%f},\"latency_us\":{",
           (seconds_of(CLOCK_PROCESS_CPUTIME_ID) - own) / done * 1e6,
           (servers_cpu() - servers) / done * 1e6);
    for (int kind = GET; kind <= PUT; kind++) {
        float *sorted = latencies[kind];
        if (!counts[kind]) continue;
        qsort(sorted, counts[kind], sizeof *sorted, ascending);
        printf("%s\"%s\":", kind == PUT && counts[GET] ? "," : "", kind == PUT ? "put" : "get");
        printf("{\"p50\":%f,\"p99\":%f,\"p999\":%f}", sorted[counts[kind] / 2] * 1e6,
               sorted[counts[kind] * 99 / 100] * 1e6, sorted[counts[kind] * 999 / 1000] * 1e6);
    }
    printf("},\"rss_bytes\":%ld,\"errors\":0}%s", servers_rss(), puts == 0 ? "]}\n" : ",");
}

static void trust_only(const char *ca_file) {
    trust = SSL_CTX_new(TLS_client_method());
    if (!trust || !SSL_CTX_load_verify_locations(trust, ca_file, NULL))
        errx(2, "%s has no certificate", ca_file);
    SSL_CTX_set_verify(trust, SSL_VERIFY_PEER, NULL);
    // A read then takes one system call, and does not wait for data behind a session ticket.
    SSL_CTX_set_read_ahead(trust, 1);
    SSL_CTX_clear_mode(trust, SSL_MODE_AUTO_RETRY);
}

static void begin_tls(struct connection *to) {
    to->tls = SSL_new(trust);
    if (!to->tls || !SSL_set_fd(to->tls, to->socket) || SSL_connect(to->tls) != 1)
        errx(1, "the handshake of TLS has failed");
}

static void log_in(struct connection *to) {
    append_format(to, "AUTH port %s\r\n", token);
    flush(to);
    while (!memchr(to->in, '\n', to->in_length)) receive(to);
    if (to->in[0] != '+') errx(1, "%.*s", (int)to->in_length, to->in);
    to->in_length = 0;
}

static void open_connection(struct connection *to, int port) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port)};
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = to};
    address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    to->socket = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(to->socket, (struct sockaddr *)&address, sizeof address) ||
        setsockopt(to->socket, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int)) ||
        epoll_ctl(poller, EPOLL_CTL_ADD, to->socket, &event))
        err(1, "port %d", port);
    to->window = 65535;
    to->next_stream = 1;
    if (trust) begin_tls(to);
    if (protocol == PORT) log_in(to);
    if (protocol != ETCD) return;
    TEXT(to, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
    frame(to, SETTINGS, 0, 0, 0);
    frame(to, WINDOW, 0, 0, 4);
    append_number(to, WIDE);
}

static int numbers(char *list, int *into) {
    int count = 0;
    for (char *one = strtok(list, ","); one && count < 16; one = strtok(NULL, ","))
        into[count++] = atoi(one);
    return count;
}

int main(int count, char **words) {
    int ports[16], port_count = count >= 6 && count <= 8 ? numbers(words[4], ports) : 0;
    while (port_count && protocol < PROTOCOLS && strcmp(words[1], protocols[protocol].name))
        protocol++;
    if (!port_count || protocol == PROTOCOLS || (keys = atol(words[2])) < 3 || atof(words[3]) <= 0)
        errx(2, "usage: load etcd|redis|port|http KEYS SECONDS PORT,... PID,... [CA_FILE [TOKEN]]");
    if (count > 6) trust_only(words[6]);
    if (count > 7) token = words[7];
    pid_count = numbers(words[5], pids);
    poller = epoll_create1(0);
    connection_count = protocol == ETCD ? port_count : IN_FLIGHT;
    for (int i = 0; i < connection_count; i++)
        open_connection(&connections[i], ports[i % port_count]);
    for (int i = 0; i < IN_FLIGHT; i++) calls[i].connection = &connections[i % connection_count];
    srand48(1);
    for (size_t i = 0; i < sizeof values; i++) values[i] = lrand48() >> 8;
    for (long rank = 1; rank <= keys; rank++) zeta += pow(rank, -THETA);
    eta = (1 - pow(2.0 / keys, 1 - THETA)) / (1 - (1 + pow(0.5, THETA)) / zeta);

    printf("{\"phases\":[");
    phase("load", -1, 0);
    phase("a", 0.5, atof(words[3]));
    phase("c", 0, atof(words[3]));
}
