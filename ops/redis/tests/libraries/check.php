<?php
// The sessions and locks of phpredis and Laravel work. Laravel's tags fail loudly.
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

set_error_handler(fn ($level, $text) => throw new ErrorException($text), E_WARNING | E_NOTICE);
[$url, $ca] = [getenv('REDIS_URL'), getenv('REDIS_CA')];
extract(parse_url($url));

ini_set('session.save_handler', 'redis');
session_save_path($ca ? "tls://$host:$port?auth[]=$user&auth[]=$pass" : "tcp://$host:$port");
putenv("SSL_CERT_FILE=$ca");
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
putenv('SSL_CERT_FILE');

$app = new Illuminate\Container\Container;
$app['config'] = new Illuminate\Config\Repository([
    'session' => ['driver' => 'redis', 'lifetime' => 120, 'cookie' => 'id'],
    'cache' => ['stores' => ['redis' => ['driver' => 'redis']]],
]);
$app['redis'] = new Illuminate\Redis\RedisManager($app, 'phpredis', [
    // Laravel 8 ignores the user of a URL.
    'default' => !$ca ? ['url' => $url] : [
        'url' => "tls://$host:$port",
        'password' => [$user, $pass],
        'context' => ['stream' => ['cafile' => $ca]],
    ],
]);
$app['cache'] = new Illuminate\Cache\CacheManager($app);
$load = function ($id, $user) use ($app) {
    $session = (new Illuminate\Session\SessionManager($app))->driver();
    $session->setId($id);
    $session->start();
    same($session->get('user'), $user);
    return $session;
};
$session = $load(null, null);
$session->put('user', 'ada');
$session->save();
$session = $load($old = $session->getId(), 'ada');
$session->regenerate(true);
$session->save();
$load($old, null);
$load($session->getId(), 'ada')->invalidate();
$load($session->getId(), null);

$cache = $app['cache']->store('redis');
$limiter = new Illuminate\Cache\RateLimiter($cache);
same([$cache->add('a', 1, 60), $cache->add('a', 2, 60)], [true, false]);
same($cache->lock('lock', 60)->get(fn () => $cache->lock('lock', 60)->get()), false);
same($cache->lock('lock', 60)->get(), true);
same([$limiter->hit('ada'), $limiter->hit('ada')], [1, 2]);
same($limiter->tooManyAttempts('ada', 2), true);
same(str_contains(thrown(fn () => $cache->tags('t')->put('a', 1, 60)), 'unknown command'), true);
same(str_contains(thrown(fn () => $cache->put('a', str_repeat('x', 2 << 20))), 'LIMIT'), true);
