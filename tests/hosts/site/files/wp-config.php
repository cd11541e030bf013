<?php
define('DB_HOST', 'db');
define('DB_NAME', 'blog');
define('DB_USER', 'blog');
define('DB_PASSWORD', 'site');
$table_prefix = 'wp_';

// The blog answers behind the front, and on the address of its host.
$scheme = $_SERVER['HTTP_X_FORWARDED_PROTO'] ?? 'http';
$_SERVER['HTTPS'] = $scheme === 'https' ? 'on' : 'off';
define('WP_HOME', "$scheme://{$_SERVER['HTTP_HOST']}");
define('WP_SITEURL', WP_HOME);

// The site has no way to the internet.
define('WP_HTTP_BLOCK_EXTERNAL', true);
define('DISABLE_WP_CRON', true);

require_once ABSPATH . 'wp-settings.php';
