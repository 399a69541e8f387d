<?php
// The sessions of phpredis work, and so does Laravel with its stock configuration.
// A write that the port refuses must throw, because programs overlook a result of `false`.

use Illuminate\Cache\RateLimiting\Limit;
use Illuminate\Contracts\Http\Kernel;
use Illuminate\Foundation\Application;
use Illuminate\Http\Request;
use Illuminate\Routing\Middleware\ThrottleRequestsWithRedis;
use Illuminate\Session\SessionManager;
use Illuminate\Support\Facades\{Cache, RateLimiter, Redis, Route};

require 'Illuminate/autoload.php';

function same($found, $expected) {
    if ($found !== $expected) throw new Error(json_encode(compact('found', 'expected')));
}

function thrown($call) {
    try {
        $call();
    } catch (Exception $error) {
        return $error->getMessage();
    }
}

function throws($text, $call) {
    $message = thrown($call) ?? 'no exception';
    if (!str_contains($message, $text)) throw new Error("expected '$text', found '$message'");
}

set_error_handler(fn ($level, $text) => throw new ErrorException($text), E_WARNING | E_NOTICE);
[$url, $ca] = [getenv('REDIS_URL'), getenv('REDIS_CA')];
extract(parse_url($url));

// The sessions of phpredis.
ini_set('session.save_handler', 'redis');
if ($ca) {
    session_save_path("tls://$host:$port?auth[]=$user&auth[]=$pass&stream[cafile]=$ca");
} else {
    session_save_path("tcp://$host:$port");
}
function load($id) {
    session_write_close();
    session_id($id);
    session_start();
    return $_SESSION['user'] ?? null;
}
same(load('old'), null);
$_SESSION['user'] = 'ada';
same(load('old'), 'ada');
session_regenerate_id(true);
$new = session_id();
same([load('old'), load($new), load($new)], [null, 'ada', 'ada']);
session_destroy();
same(load($new), null);
session_write_close();
ini_set('redis.session.locking_enabled', 1);
load('locked');
same(thrown('session_write_close'), null);

// Laravel gets only the settings of docs/redis.md, and a log that shows its errors.
$query = $ca ? "?context[stream][cafile]=$ca" : '';
file_put_contents('.env', <<<END
    SESSION_DRIVER=redis
    CACHE_STORE=redis
    REDIS_URL=$url$query
    LOG_CHANNEL=stderr
    END);
// The environment would override that file.
putenv('REDIS_URL');
unset($_SERVER['REDIS_URL'], $_ENV['REDIS_URL']);

is_dir('bootstrap/cache') || mkdir('bootstrap/cache', recursive: true);
$app = Application::configure(getcwd())->withMiddleware()->withExceptions()->create();
// Debian has moved the stock files of config/, so Laravel does not find them by itself.
$app->useConfigPath(dirname(stream_resolve_include_path('Illuminate/config/database.php')));
$app->dontMergeFrameworkConfiguration();
$kernel = $app->make(Kernel::class);
$kernel->bootstrap();
// Laravel's handler of exceptions would exit with 0.
set_exception_handler(null);

// Sessions.
function open_session($id, $expected_user) {
    $session = new SessionManager(app())->driver();
    $session->setId($id);
    $session->start();
    same($session->get('user'), $expected_user);
    return $session;
}
$session = open_session(null, null);
$session->put('user', 'ada');
$session->save();
$old = $session->getId();
$session = open_session($old, 'ada');
$session->regenerate(true);
$session->save();
open_session($old, null);

// The cache has a prefix and its own database, so a flush keeps the sessions.
same([Cache::add('a', 1, 60), Cache::add('a', 2, 60)], [true, false]);
same(Redis::connection('cache')->keys('*'), ['laravel-database-laravel-cache-a']);
same(Cache::putMany(['b' => 'bee', 'c' => 'sea'], 60), true);
same(Cache::many(['b', 'c', 'absent']), ['b' => 'bee', 'c' => 'sea', 'absent' => null]);
same([Cache::increment('a', 5), Cache::decrement('a')], [6, 5]);
same([Cache::touch('b', 600), Cache::pull('b'), Cache::get('b')], [true, 'bee', null]);
same(Cache::flush(), true);
same(Cache::many(['a', 'c']), ['a' => null, 'c' => null]);
open_session($session->getId(), 'ada')->invalidate();
open_session($session->getId(), null);

// Locks.
same(Cache::lock('lock', 60)->get(fn () => Cache::lock('lock', 60)->get()), false);
$lock = Cache::lock('lock', 60);
same([$lock->get(), $lock->refresh(600)], [true, true]);
same([Cache::lock('lock', 60)->release(), $lock->release()], [false, true]);

// Rate limits.
same([RateLimiter::hit('ada'), RateLimiter::hit('ada')], [1, 2]);
same(RateLimiter::tooManyAttempts('ada', 2), true);
RateLimiter::clear('ada');
same(RateLimiter::tooManyAttempts('ada', 2), false);

RateLimiter::for('twice', fn () => Limit::perHour(2));
Route::get('/plain', fn () => 'hello')->middleware('throttle:twice');
// The option `throttleWithRedis` selects this middleware, which counts in a script.
Route::get('/script', fn () => 'hello')->middleware(ThrottleRequestsWithRedis::using('twice'));
foreach (['/plain', '/script'] as $path) {
    // An error page in HTML would need a folder for compiled views.
    $request = Request::create($path, server: ['HTTP_ACCEPT' => 'application/json']);
    $status = fn () => $kernel->handle($request)->getStatusCode();
    same([$status(), $status(), $status()], [200, 200, 429]);
}

// Refused writes throw.
Cache::putMany(['a' => 'first', 'b' => 'second'], 60);
$too_large = str_repeat('x', 2 << 20);
throws('unknown command', fn () => Cache::tags('t')->put('a', 1, 60));
throws('LIMIT', fn () => Cache::put('a', $too_large));
throws('LIMIT', fn () => Cache::putMany(['a' => $too_large], 60));
throws('LIMIT', fn () => Cache::add('absent', $too_large, 60));
same([Cache::get('a'), Cache::get('b')], ['first', 'second']);

// After an error of SCAN, phpredis 5 takes each reply for that of the next command.
$unknown_cursor = 123456789;
same(Redis::connection('cache')->client()->scan($unknown_cursor), false);
same([Cache::get('a'), Cache::get('b')], ['first', 'second']);

// phpredis would hide an error of ZSCAN, so the port ends the connection. Its message depends on
// whether that happens before it begins to read.
$message = thrown(fn () => Cache::tags('t')->flush());
if (!in_array($message, ['Connection lost', 'socket error on read socket'], true)) {
    throw new Error("expected the end of the connection, found '$message'");
}
